package source

import (
	"cmp"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// Limits on the periods of the backups block. The upper one keeps sums of periods from overflowing.
const (
	minBackupPeriod = model.Period(time.Second)
	maxBackupPeriod = model.Period(36500 * 24 * time.Hour)
)

// These values are written to the configuration files of backup tools, so they are kept plain.
var (
	bucketPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]$`)
	pathPattern   = regexp.MustCompile(`^(/[A-Za-z0-9_+=@,.-]+)+$`)
	backupPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._:+-]{0,127}$`)
)

const maxRepositoryPath = 512

func (c *checker) backups(d model.Document) {
	_, reserved := d.Database.Parameters[model.ParameterArchive]
	c.refuse(reserved, "database.parameters["+model.ParameterArchive+"]",
		"this parameter is set by Ferryman; use the backups block instead")
	b := d.Backups
	if b == nil {
		return
	}
	c.refuse(d.Database.Engine == "", "backups", "requires database.engine")
	engine := builtin.Resolve(d.Database.Engine)
	if b.Repository != (model.Repository{}) {
		c.repository("backups.repository", b.Repository)
	} else {
		c.refuse(b.Second == nil || d.Standby == nil, "backups.repository", "is missing; it needs either path "+
			"(a shared directory) or s3, unless the desired state has both standby and backups.second")
	}
	c.schedule("backups", *b)
	c.period("backups.maxAgeBeforeUpgrade", b.MaxAgeBeforeUpgrade)
	if s := b.Second; s != nil {
		c.repository("backups.second.repository", s.Repository)
		c.schedule("backups.second", model.BackupPolicy{
			Every: s.Every, FullEvery: s.FullEvery, At: *cmp.Or(s.At, new(model.TimeOfDay)),
			Retention: s.Retention, KeepMonthly: s.KeepMonthly, KeepYearly: s.KeepYearly, VerifyEvery: s.VerifyEvery,
		})
	}

	from := b.Bootstrap
	if from == nil {
		return
	}
	if from.Repository != nil {
		c.repository("backups.bootstrap.repository", *from.Repository)
	}
	if err := b.BootstrapTarget().Check(engine.ArchivesLog); err != nil {
		c.refuse(true, "backups.bootstrap", "%s", strings.TrimPrefix(err.Error(), model.ErrInvalid.Error()+": "))
	}
	year := from.Time.UTC().Year()
	c.refuse(!from.Time.IsZero() && (year < 2000 || year > 9999), "backups.bootstrap.time",
		"the date is in the year %d; expected a year from 2000 to 9999", year)
	c.refuse(from.Backup != "" && !backupPattern.MatchString(from.Backup), "backups.bootstrap.backup",
		"%q is not the ID of a backup, as shown by `ferryman backups list`", short(from.Backup))
	c.refuse(from.FromBackup != "" && !backupPattern.MatchString(from.FromBackup), "backups.bootstrap.fromBackup",
		"%q is not the ID of a backup, as shown by `ferryman backups list`", short(from.FromBackup))
	c.refuse(from.TakeOverFrom != "" && !backupPattern.MatchString(from.TakeOverFrom), "backups.bootstrap.takeOverFrom",
		"%q is not the ID of a cluster", short(from.TakeOverFrom))
	_, err := model.ParseOutlets(from.Keep)
	c.refuse(err != nil, "backups.bootstrap.keep", "%v", err)
	c.refuse(len(from.Keep) > 0 && (from.Repository == nil || !engine.ArchivesLog), "backups.bootstrap.keep",
		"only a copy of PostgreSQL from backups.bootstrap.repository is isolated; remove the key")
	c.refuse(from.TakeOverFrom != "" && from.Repository != nil, "backups.bootstrap", "this block has both "+
		"takeOverFrom and repository, which is only read; keep only one")
}

// schedule checks the keys that the first and the second repository have in common.
func (c *checker) schedule(at string, b model.BackupPolicy) {
	c.period(at+".every", b.Every)
	c.period(at+".fullEvery", b.FullEvery)
	c.period(at+".retention", b.Retention)
	c.keep(at+".keepMonthly", b.KeepMonthly)
	c.keep(at+".keepYearly", b.KeepYearly)
	if b.VerifyEvery != model.Never {
		c.period(at+".verifyEvery", b.VerifyEvery)
	}
	c.refuse(b.FullEvery > 0 && b.FullEvery < b.Every, at+".fullEvery",
		"the interval between full backups is %s, which is shorter than %s.every (%s)", b.FullEvery, at, b.Every)
	c.refuse(b.At < 0 || time.Duration(b.At) >= 24*time.Hour, at+".at", "the value must be a time of day")
}

func (c *checker) keep(at string, count *int) {
	const most = 1200
	c.refuse(count != nil && (*count < 0 || *count > most), at, "expected a number from 0 to %d", most)
}

func (c *checker) period(at string, p model.Period) {
	c.refuse(p != 0 && (p < minBackupPeriod || p > maxBackupPeriod), at,
		"is %s; expected %s to %s", p, minBackupPeriod, maxBackupPeriod)
}

func (c *checker) repository(at string, r model.Repository) {
	c.refuse(r.Path == "" && r.S3 == nil, at, "this block needs either path (a shared directory) or s3")
	c.refuse(r.Path != "" && r.S3 != nil, at, "this block has both path and s3; keep only one")
	c.refuse(r.Path != "" && !isPlainPath(r.Path), at+".path",
		"the value must be an absolute path of letters, digits and _+=@,.- without a trailing slash, "+
			"such as /mnt/backups")
	c.name(at+".name", r.Name)
	c.name(at+".secrets", r.Secrets)
	s := r.S3
	if s == nil {
		return
	}
	switch u, err := url.Parse(s.Endpoint); {
	case err != nil: // err may contain a password
		c.refuse(true, at+".s3.endpoint", "is not a URL")
	case u.User != nil:
		c.refuse(true, at+".s3.endpoint", "the URL contains a user name or password; put the S3 keys in "+
			"files on the hosts instead")
	default:
		plain := strings.TrimSuffix(s.Endpoint, "/") == u.Scheme+"://"+u.Host
		c.refuse(!slices.Contains([]string{"https", "http"}, u.Scheme) || u.Hostname() == "" || !plain,
			at+".s3.endpoint", "the S3 endpoint must have the form https://HOST or https://HOST:PORT, "+
				"without the bucket name")
	}
	c.refuse(!namePattern.MatchString(s.Region), at+".s3.region",
		"%q is not a region name; use us-east-1 if the S3 service has no regions", short(s.Region))
	c.refuse(!bucketPattern.MatchString(s.Bucket), at+".s3.bucket", "%q is not a bucket name", short(s.Bucket))
	c.refuse(s.Prefix != "" && !isPlainPath("/"+s.Prefix), at+".s3.prefix",
		"the value must be a path of letters, digits and _+=@,.- without a leading or trailing slash, "+
			"such as prod/orders")
}

func isPlainPath(p string) bool {
	return len(p) <= maxRepositoryPath && pathPattern.MatchString(p) && path.Clean(p) == p
}
