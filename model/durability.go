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

// Sync is a synchronous replication setting.
type Sync struct {
	// Replicas is the number of replicas that must confirm a write; zero is asynchronous.
	Replicas int `json:"replicas"`
	// Of lists the addresses of the instances whose confirmations count.
	Of []string `json:"of,omitempty"`
}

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
