package model

import (
	"cmp"
	"strings"
	"time"
)

// SecondBackupPolicy is backups.second: a repository that is independent of the first. Unset
// periods are those of the first. It requires FormatOperations.
type SecondBackupPolicy struct {
	Repository  Repository `json:"repository"`
	Every       Period     `json:"every,omitempty"`
	FullEvery   Period     `json:"fullEvery,omitempty"`
	At          *TimeOfDay `json:"at,omitempty"`
	Retention   Period     `json:"retention,omitempty"`
	KeepMonthly *int       `json:"keepMonthly,omitempty"`
	KeepYearly  *int       `json:"keepYearly,omitempty"`
	VerifyEvery Period     `json:"verifyEvery,omitempty"`
}

// HasFirst reports whether p has a first repository. A standby cluster may have only the second. p
// may be nil.
func (p *BackupPolicy) HasFirst() bool {
	return p != nil && (p.Second == nil || p.Repository != Repository{})
}

// ForSecond returns the settings of the second repository, with defaults. p.Second must be set.
func (p BackupPolicy) ForSecond() BackupPolicy {
	first, own := p.WithDefaults(), p.Second
	every := cmp.Or(own.Every, min(first.Every, cmp.Or(own.FullEvery, first.Every)))
	return BackupPolicy{
		Repository: own.Repository, Every: every, FullEvery: cmp.Or(own.FullEvery, max(first.FullEvery, every)),
		At: *cmp.Or(own.At, &first.At), Retention: cmp.Or(own.Retention, first.Retention),
		VerifyEvery: cmp.Or(own.VerifyEvery, first.VerifyEvery), MaxAgeBeforeUpgrade: first.MaxAgeBeforeUpgrade,
		KeepMonthly: cmp.Or(own.KeepMonthly, first.KeepMonthly), KeepYearly: cmp.Or(own.KeepYearly, first.KeepYearly),
		ExpireUnproven: first.ExpireUnproven,
	}
}

// ExpiresFrom returns the time from which the backups in the first or second repository are subject
// to its retention. Unless the desired state sets one, those that the cluster found there are not.
func (s State) ExpiresFrom(second bool) time.Time {
	b := s.BackupSet(second)
	if b == nil {
		return time.Time{}
	}
	if p := s.Accepted.Document.Backups; p.Retention != 0 || second && p.Second.Retention != 0 {
		return time.Time{}
	}
	return b.Since
}

// SecondBackupPolicy returns the settings of the second repository, with defaults, or nil.
func (s State) SecondBackupPolicy() *BackupPolicy {
	if s.Accepted == nil || s.Accepted.Document.Backups == nil || s.Accepted.Document.Backups.Second == nil {
		return nil
	}
	p := s.Accepted.Document.Backups.ForSecond()
	or(&p.Repository.Name, ClusterName(s.Cluster))
	return &p
}

// BackupSet is one of a cluster's two repositories: its settings and what is known of its content.
type BackupSet struct {
	// BackupState is the State's own record, not a copy.
	*BackupState
	Policy *BackupPolicy
	Second bool
	// Writable is false for a standby cluster's first repository, which the source cluster owns.
	Writable bool
}

// BackupSet returns the first or the second repository, or nil if it is not configured.
func (s State) BackupSet(second bool) *BackupSet {
	var set BackupSet
	switch {
	case second && s.SecondBackups != nil:
		set = BackupSet{s.SecondBackups, s.SecondBackupPolicy(), true, true}
	case !second && s.Backups != nil:
		set = BackupSet{s.Backups, s.BackupPolicy(), false, s.WritesBackups()}
	}
	if set.Policy == nil {
		return nil
	}
	return new(set)
}

// BackupSets returns the repositories that are configured, in order.
func (s State) BackupSets() (sets []*BackupSet) {
	for _, second := range []bool{false, true} {
		if set := s.BackupSet(second); set != nil {
			sets = append(sets, set)
		}
	}
	return sets
}

// BackupEpoch returns the epoch of backup steps: the primary's, or that of a standby cluster.
func (s State) BackupEpoch() uint64 {
	if s.Standby != nil {
		return s.Standby.Epoch
	}
	return s.Primary.Epoch
}

// ToKeep returns the ID of the backup that expiry must keep (BackupArgs.Keep): the last one that
// was verified or checked. ok is false if nothing may be removed, because no backup has been
// restored yet. b may be nil.
func (b *BackupSet) ToKeep() (id string, ok bool) {
	switch {
	case b == nil:
		return "", false
	case b.Policy.VerifyEvery == Never:
		return "", !b.Unproven() || b.Policy.ExpireUnproven
	case b.Checked != nil && (b.Verified != nil || b.Policy.ExpireUnproven):
		return b.Checked.Backup, true
	case b.Verified == nil:
		return "", false
	}
	return b.Verified.Backup, true
}

// ExpiryArgs returns the arguments of an expiry at the given time. ok is that of ToKeep.
func (b *BackupSet) ExpiryArgs(now time.Time) (args BackupArgs, ok bool) {
	if args.Keep, ok = b.ToKeep(); !ok {
		return args, false
	}
	args.Cutoff = now.Add(-b.Policy.Retention.Std())
	args.Months, args.Years = *cmp.Or(b.Policy.KeepMonthly, new(0)), *cmp.Or(b.Policy.KeepYearly, new(0))
	if b.Checked != nil && b.Verified != nil && args.Keep != "" {
		args.Restored = b.Verified.Backup
	}
	return args, true
}

// VerifyCommand returns the command that restores b's newest backup as a test.
func (b *BackupSet) VerifyCommand() string {
	if b.Second {
		return "ferryman backups verify --second"
	}
	return "ferryman backups verify"
}

// OnSecond reports whether st is a backup or restore step for the second repository.
func (st Step) OnSecond() bool { return st.Args.Backup != nil && st.Args.Backup.Second }

// InRepository returns the words that follow the subject of a message about backups. They are empty
// for the first repository, which is usually the only one.
func InRepository(second bool) string {
	if second {
		return " in the second repository"
	}
	return ""
}

// secondAdvice adapts the keys and commands that errors name to the second repository.
var secondAdvice = strings.NewReplacer(
	"backups.repository.", "backups.second.repository.",
	"`ferryman backups list`", "`ferryman backups list --second`",
	"`ferryman backups create`", "`ferryman backups create --second`",
	"`ferryman backups reclaim ", "`ferryman backups reclaim --second ",
)

type secondError struct{ error }

func (e secondError) Error() string { return secondAdvice.Replace(e.error.Error()) }
func (e secondError) Unwrap() error { return e.error }

// AdviseFor rewrites the keys and commands in err for the second repository, if second is set.
func AdviseFor(second bool, err error) error {
	if err == nil || !second {
		return err
	}
	return secondError{err}
}
