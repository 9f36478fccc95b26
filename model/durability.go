package model

// Durability selects what happens to writes when too few synchronous replicas are available.
type Durability string

// With DurabilityRequired writes block, and with DurabilityPreferred they continue. DurabilityLocal
// always replicates asynchronously.
const (
	DurabilityRequired  Durability = "required"
	DurabilityPreferred Durability = "preferred"
	DurabilityLocal     Durability = "local"
)

// DurabilityDefault stands for an omitted durability in the text of a desired state.
const DurabilityDefault = "default"

// Sync is a synchronous replication setting.
type Sync struct {
	// Replicas is the number of replicas that must confirm a write; zero is asynchronous.
	Replicas int `json:"replicas"`
	// Of lists the addresses of the instances whose confirmations count.
	Of []string `json:"of,omitempty"`
	// Default reports that the desired state has no durability, so a server's own setting takes
	// precedence. It requires FormatSafeDefaults.
	Default bool `json:"default,omitempty"`
}

// SyncOwner says who configures a server's synchronous replication if the desired state does not.
type SyncOwner string

// A server that reports no SyncOwner never gets a default setting.
const (
	SyncByCluster SyncOwner = "cluster"
	SyncByServer  SyncOwner = "server" // it has synchronous settings of its own
)

// Durability returns the durability in effect, or "" if the database's own settings decide. The
// default is preferred while an automatic failover is possible, and otherwise local.
func (s *State) Durability() Durability {
	switch {
	case s.Accepted == nil:
		return ""
	case !s.HasDefaultDurability():
		return s.Accepted.Document.Database.Durability
	case s.Primary.Lease == nil:
		return DurabilityLocal
	}
	var promotable, synchronous bool
	for id, m := range s.Members {
		if id == s.Primary.Node || m.Witness || len(m.Services) == 0 {
			continue
		}
		settings := s.Accepted.Document.NodeSettings[m.Name]
		promotable, synchronous = promotable || settings.Promotable(), synchronous || settings.Synchronous()
		if promotable && synchronous {
			return DurabilityPreferred
		}
	}
	return DurabilityLocal
}

// HasDefaultDurability reports whether Durability is derived, because the desired state omits it.
func (s *State) HasDefaultDurability() bool {
	return s.ManagesSync && s.Accepted != nil && s.Accepted.Document.Database.Durability == ""
}

// Confirms is like Database.Confirms, for the durability in effect.
func (s *State) Confirms() int {
	if s.Accepted == nil {
		return 0
	}
	return Database{Durability: s.Durability(), SyncReplicas: s.Accepted.Document.Database.SyncReplicas}.Confirms()
}

// ForbidsLoss reports whether an automatic failover must keep every acknowledged write, even those
// that no replica had to confirm.
func (s *State) ForbidsLoss() bool { return s.ManagesSync && s.Confirms() > 0 }

// Confirms returns the number of replicas that confirm each write while all are available.
func (d Database) Confirms() int {
	if d.Durability == "" || d.Durability == DurabilityLocal {
		return 0
	}
	return max(1, d.SyncReplicas)
}

// Guarantees returns the number of replicas that confirm each write even when some are down.
func (d Database) Guarantees() int {
	if d.Durability != DurabilityRequired {
		return 0
	}
	return d.Confirms()
}
