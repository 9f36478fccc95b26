package model

import (
	"cmp"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"
)

// BackupPolicy is the backups block of the desired state. It requires FormatControls.
type BackupPolicy struct {
	// Repository may be zero in a standby cluster that has Second.
	Repository Repository `json:"repository"`
	// Every is the interval between backups. They are incremental if the engine supports that.
	Every Period `json:"every,omitempty"`
	// FullEvery is the interval between full backups.
	FullEvery Period `json:"fullEvery,omitempty"`
	// At is the time of day, in UTC, from which the intervals are counted.
	At TimeOfDay `json:"at,omitempty"`
	// Retention is how far back a restore must be possible.
	Retention Period `json:"retention,omitempty"`
	// KeepMonthly and KeepYearly are the numbers of months and years whose first full backup stays
	// beyond Retention. They require FormatInPlace.
	KeepMonthly *int `json:"keepMonthly,omitempty"`
	KeepYearly  *int `json:"keepYearly,omitempty"`
	// VerifyEvery is the interval between test restores, or Never.
	VerifyEvery Period `json:"verifyEvery,omitempty"`
	// ExpireUnproven lets backups expire although none has been restored: if they could only be
	// checked, or despite BackupState.NeedsProof if VerifyEvery is Never. It requires FormatProofs.
	ExpireUnproven bool `json:"expireUnproven,omitempty"`
	// MaxAgeBeforeUpgrade makes a rollout of another database version wait for a backup that is at
	// most this old. Zero means that it does not wait.
	MaxAgeBeforeUpgrade Period `json:"maxAgeBeforeUpgrade,omitempty"`
	// Bootstrap makes a new cluster restore its first database instead of creating an empty one. It
	// has no effect once the cluster has a database.
	Bootstrap *BackupBootstrap `json:"bootstrap,omitempty"`
	// Second is nil without a second repository.
	Second *SecondBackupPolicy `json:"second,omitempty"`
}

// BackupBootstrap selects the data that a new cluster restores, by default the latest.
type BackupBootstrap struct {
	// Repository is a repository to restore from without writing to it. If it is nil, the cluster
	// restores from BackupPolicy.Repository and becomes that repository's owner.
	Repository *Repository `json:"repository,omitempty"`
	Time       time.Time   `json:"time,omitzero"`
	Backup     string      `json:"backup,omitempty"`
	// These four are as in RestoreTarget, and require FormatOperations.
	RestorePoint string `json:"restorePoint,omitempty"`
	BeforeXID    uint64 `json:"beforeXid,omitempty"`
	AfterXID     uint64 `json:"afterXid,omitempty"`
	FromBackup   string `json:"fromBackup,omitempty"`
	// TakeOverFrom is the ID of a cluster whose repository may be taken over even if its heartbeat
	// is recent, which suggests that it is still running. It requires FormatOperations.
	TakeOverFrom string `json:"takeOverFrom,omitempty"`
	// Keep applies to a copy from Repository. It requires FormatIsolation.
	Keep []Outlet `json:"keep,omitempty"`
}

// BootstrapTarget returns what Bootstrap restores, or the zero value. p may be nil.
func (p *BackupPolicy) BootstrapTarget() RestoreTarget {
	if p == nil || p.Bootstrap == nil {
		return RestoreTarget{}
	}
	b := p.Bootstrap
	return RestoreTarget{Time: b.Time, Backup: b.Backup, RestorePoint: b.RestorePoint,
		BeforeXID: b.BeforeXID, AfterXID: b.AfterXID, FromBackup: b.FromBackup}
}

// TakeOverFrom returns Bootstrap.TakeOverFrom, or "". p may be nil.
func (p *BackupPolicy) TakeOverFrom() string {
	if p == nil || p.Bootstrap == nil {
		return ""
	}
	return p.Bootstrap.TakeOverFrom
}

// TakesOver reports whether p has a Bootstrap that makes the cluster the owner of the repository
// that it restores. p may be nil, and must have its default names.
func (p *BackupPolicy) TakesOver() bool {
	return p != nil && p.Bootstrap != nil &&
		(p.Bootstrap.Repository == nil || p.Bootstrap.Repository.String() == p.Repository.String())
}

// Repository is where backups are stored. Exactly one of Path and S3 is set.
type Repository struct {
	// Path is a directory that all database nodes share.
	Path string        `json:"path,omitempty"`
	S3   *S3Repository `json:"s3,omitempty"`
	// Name distinguishes the clusters in one location. It is pgBackRest's stanza, and defaults to
	// the cluster's name.
	Name string `json:"name,omitempty"`
	// Unencrypted turns off encryption with the key on the hosts.
	Unencrypted bool `json:"unencrypted,omitempty"`
	// Secrets names a subdirectory of the hosts' directory of secrets; empty means that directory.
	Secrets string `json:"secrets,omitempty"`
}

// S3Repository is a location in an S3-compatible object store.
type S3Repository struct {
	// Endpoint is a URL without a path, such as https://s3.eu-west-1.amazonaws.com.
	Endpoint string `json:"endpoint"`
	Region   string `json:"region"`
	Bucket   string `json:"bucket"`
	// Prefix has no leading or trailing slash.
	Prefix string `json:"prefix,omitempty"`
	// PathStyle puts the bucket in the URL's path instead of its host name.
	PathStyle bool `json:"pathStyle,omitempty"`
	// InstanceRole takes temporary credentials from the host's EC2 instance metadata service,
	// instead of keys from files. It requires FormatOperations.
	InstanceRole bool `json:"instanceRole,omitempty"`
}

// UsesInstanceRole reports whether a repository of p has S3.InstanceRole. p may be nil.
func (p *BackupPolicy) UsesInstanceRole() bool {
	uses := func(r *Repository) bool { return r != nil && r.S3 != nil && r.S3.InstanceRole }
	return p != nil && (uses(&p.Repository) || p.Bootstrap != nil && uses(p.Bootstrap.Repository) ||
		p.Second != nil && uses(&p.Second.Repository))
}

// String returns the repository's location and name, which together identify it.
func (r Repository) String() string {
	location := r.Path
	if s := r.S3; s != nil {
		location = strings.TrimSuffix(s.Endpoint, "/") + path.Join("/", s.Bucket, s.Prefix)
	}
	if r.Name == "" {
		return location
	}
	return location + " (" + r.Name + ")"
}

// The defaults of a BackupPolicy.
const (
	DefaultBackupEvery     = Period(day)
	DefaultFullBackupEvery = Period(7 * day)
	DefaultRetention       = Period(14 * day)
	DefaultVerifyEvery     = Period(7 * day)
)

// WithDefaults returns p with the default periods in place of unset ones.
func (p BackupPolicy) WithDefaults() BackupPolicy {
	or(&p.Every, min(DefaultBackupEvery, cmp.Or(p.FullEvery, DefaultBackupEvery)))
	or(&p.FullEvery, max(DefaultFullBackupEvery, p.Every))
	or(&p.Retention, DefaultRetention)
	or(&p.VerifyEvery, DefaultVerifyEvery)
	return p
}

// ParameterArchive is the parameter, with the value "on", that tells an engine to archive its WAL.
// It is part of the database's Target, so that a rollout performs any restart that this needs.
const ParameterArchive = "backup-archive"

// ArchiveAlways is the value of ParameterArchive with a second repository, to which the nodes of a
// standby cluster archive too. It does not depend on the cluster's role, so that a site switch
// needs no rollout.
const ArchiveAlways = "always"

// withArchiving adds ParameterArchive to t if the engine needs it. It may modify t's map.
func (s State) withArchiving(t Target) Target {
	value := "on"
	if s.SecondBackups != nil && s.SecondBackups.Archiving {
		value = ArchiveAlways
	} else if s.Backups == nil || !s.Backups.Archiving {
		return t
	}
	if t.Parameters == nil {
		t.Parameters = map[string]string{}
	}
	t.Parameters[ParameterArchive] = value
	return t
}

// BackupPolicy returns the backups block in effect, with defaults, or nil if there is none or it
// has only a second repository.
func (s State) BackupPolicy() *BackupPolicy {
	if s.Accepted == nil || !s.Accepted.Document.Backups.HasFirst() {
		return nil
	}
	p := s.Accepted.Document.Backups.WithDefaults()
	or(&p.Repository.Name, ClusterName(s.Cluster))
	if p.Bootstrap != nil && p.Bootstrap.Repository != nil {
		bootstrap, source := *p.Bootstrap, *p.Bootstrap.Repository
		or(&source.Name, p.Repository.Name)
		bootstrap.Repository = &source
		p.Bootstrap = &bootstrap
	}
	return &p
}

// WritesBackups reports whether the cluster may write to its first repository.
func (s State) WritesBackups() bool {
	return s.Accepted != nil && s.Accepted.Document.Backups.HasFirst() && s.Standby == nil
}

// NextAfter returns the first scheduled time after t for an interval. The times are fixed, so that
// they do not drift: they are counted from At on Sunday, 4 January 1970.
func (p BackupPolicy) NextAfter(t time.Time, every Period) time.Time {
	origin := time.Date(1970, time.January, 4, 0, 0, 0, 0, time.UTC).Add(time.Duration(p.At))
	if t.Before(origin) {
		return origin
	}
	return origin.Add(t.Sub(origin).Truncate(every.Std()) + every.Std())
}

const day = 24 * time.Hour

// Period is a duration that can also be written in days ("14d") or as "never".
type Period time.Duration

// Never is the Period of something that is turned off.
const Never Period = -1

// Std returns p as the standard library's duration.
func (p Period) Std() time.Duration { return time.Duration(p) }

// String returns "never", a number of days such as "14d", or a duration such as "1h30m".
func (p Period) String() string {
	switch {
	case p == Never:
		return "never"
	case p > 0 && p.Std()%day == 0:
		return fmt.Sprintf("%dd", p.Std()/day)
	case p > 0 && p.Std()%time.Hour == 0:
		return fmt.Sprintf("%dh", p.Std()/time.Hour)
	case p > 0 && p.Std()%time.Minute == 0:
		return strings.TrimSuffix(p.Std().String(), "0s")
	}
	return p.Std().String()
}

// Roughly returns an estimate to the second, or from ten minutes on to the minute.
func Roughly(d time.Duration) Period {
	if d >= 10*time.Minute {
		return Period(d.Round(time.Minute))
	}
	return Period(max(time.Second, d.Round(time.Second)))
}

// MarshalText writes the period as String does.
func (p Period) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads the forms that String returns. It rejects zero and negative periods.
func (p *Period) UnmarshalText(text []byte) error {
	if string(text) == "never" {
		*p = Never
		return nil
	}
	d, err := time.ParseDuration(string(text))
	if number, ok := strings.CutSuffix(string(text), "d"); ok {
		var days uint64
		days, err = strconv.ParseUint(number, 10, 16)
		d = time.Duration(days) * day
	}
	if err != nil || d <= 0 {
		return fmt.Errorf("%q is not a period such as 30m, 12h or 14d", text)
	}
	*p = Period(d)
	return nil
}

// TimeOfDay is the time since midnight UTC, written as "02:30".
type TimeOfDay time.Duration

// MarshalText writes the time as "02:30".
func (t TimeOfDay) MarshalText() ([]byte, error) { return []byte(clock(time.Duration(t))), nil }

// UnmarshalText reads "HH:MM", optionally followed by "UTC".
func (t *TimeOfDay) UnmarshalText(text []byte) error {
	at, err := time.Parse("15:04", strings.TrimSuffix(string(text), " UTC"))
	if err != nil {
		return fmt.Errorf("%q is not a time of day in UTC, such as \"02:30\"", text)
	}
	*t = TimeOfDay(time.Duration(at.Hour())*time.Hour + time.Duration(at.Minute())*time.Minute)
	return nil
}
