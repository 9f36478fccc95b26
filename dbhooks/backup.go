package dbhooks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"ferryman/model"
)

// BackupEngine is implemented by engines that can back up and restore their database.
//
// The agent calls one method at a time, but concurrently with Engine.Do and Engine.Status, which
// must never wait for it. Only ActivateRestore, and RestoreBackup with BackupJob.InPlace, may
// change the server or its data. Any call can be cancelled, or cut short by the death of the agent,
// and is then repeated, possibly on another node while the first still runs. Methods must therefore
// be idempotent, clean up after an earlier call, and leave no child process behind. A call is
// cancelled if it reports no progress for the rollout policy's stepDeadline.
//
// An error that wraps model.ErrInvalid means that a retry cannot help: the key is wrong, the
// repository belongs to another cluster, or the target cannot be reached. Errors contain no
// secrets.
type BackupEngine interface {
	// BackupTraits describes the engine's backups. The result is constant while the agent runs.
	BackupTraits() model.BackupTraits

	// PrepareBackups creates the repository if necessary, and checks that it belongs to this
	// cluster. An engine with PointInTime then archives everything committed so far, including log
	// that an earlier primary left unarchived, so that the present moment can be restored. It runs
	// on the writable primary: before the first backup, in each epoch, hourly and before a restore.
	PrepareBackups(ctx context.Context, job BackupJob) error

	// ListBackups returns all complete backups, of whichever cluster. It only reads, and needs
	// neither a server nor data on this node. An unreadable repository is an error, never empty.
	ListBackups(ctx context.Context, job BackupJob) (model.Catalog, error)

	// CreateBackup takes a backup and returns its ID. The backup is full if job.Full is set or an
	// incremental one is impossible. When it returns, the repository alone suffices for a restore.
	CreateBackup(ctx context.Context, job BackupJob) (id string, err error)

	// VerifyBackup restores job.Backup into a scratch directory, replays the archive up to
	// job.Target, checks the data and removes the directory. It never writes to the repository.
	VerifyBackup(ctx context.Context, job BackupJob) (model.RestorePoint, error)

	// ExpireBackups removes the backups in job.Expired, and any archived log (such as WAL) that no
	// remaining backup needs.
	ExpireBackups(ctx context.Context, job BackupJob) error

	// RestoreBackup restores job.Backup and replays the archive up to job.Target. It succeeds only
	// if the copy has reached the target and is durable, and leaves no server running. It never
	// writes to the repository, and needs neither a server nor data on this node. An engine with
	// PointInTime chooses the backup itself, and job.Backup may be unset.
	//
	// If job.Dir is empty, the copy is placed beside the node's data, where it replaces any earlier
	// copy. Otherwise it goes to that empty directory and must never archive, however it is
	// started; the caller is then `ferryman restore --into` and not the agent.
	RestoreBackup(ctx context.Context, job BackupJob) (model.RestorePoint, error)

	// ActivateRestore preserves the node's data, if it has any, and replaces them with the copy of
	// restore job.Restore. It returns the path of the preserved data. A repeated call completes an
	// interrupted one, or does nothing. If job.TakeOver is set, it makes this cluster the owner of
	// the repository.
	//
	// For an engine with one primary, the server has been stopped. Its next start must be
	// read-only, follow no primary and stay at the target, and promote with job.Epoch or later must
	// begin a new history. For other engines the servers are running, and the engine loads the copy
	// into them.
	ActivateRestore(ctx context.Context, job BackupJob) (setAside string, err error)

	// DiscardRestore removes any copy that was not activated, including that of an interrupted
	// verification.
	DiscardRestore(ctx context.Context, job BackupJob) error
}

// BackupServer is implemented by a BackupEngine whose backups need help from another node.
type BackupServer interface {
	// ServeBackup serves a stream that another member opened with BackupJob.Dial. The agent calls
	// it only while that member has a committed backup step, and job describes that step.
	ServeBackup(ctx context.Context, job BackupJob, stream io.ReadWriter) error
}

// ErrDamagedBackup means that a backup or its log is corrupt, truncated or incomplete. If a
// verification fails with it, a full backup follows.
var ErrDamagedBackup = errors.New("the backup is damaged")

// ErrNoRoom means that a copy of the database does not fit on this host.
var ErrNoRoom = errors.New("not enough disk space")

// ErrPartlyRestored means that ActivateRestore has given up and left incomplete data in the running
// servers. The error must also wrap model.ErrInvalid.
var ErrPartlyRestored = errors.New("the cluster's tables are incomplete")

// BackupJob holds the arguments of a BackupEngine's methods.
type BackupJob struct {
	Repository Repository `json:"repository"`
	// Second reports that Repository is the cluster's second one, ClusterInfo.SecondBackups.
	Second bool `json:"second,omitempty"`
	// Home is the directory of the selected release, as in Engine.Command, and Parameters are the
	// selected database parameters.
	Home       string            `json:"home,omitempty"`
	Parameters map[string]string `json:"parameters,omitempty"`
	// Primary is the address of the primary's service; empty if that is this one, or there is none.
	Primary string `json:"primary,omitempty"`
	// Epoch is the cluster's current epoch.
	Epoch uint64 `json:"epoch,omitempty"`

	Full bool `json:"full,omitempty"`
	// Backup is the backup to verify or restore, or the oldest one that an expiry keeps.
	Backup model.Backup `json:"backup,omitzero"`
	// Target is where replay stops. The zero value means the end of the archive, and replay must
	// then get at least to the position Reach. Engines without PointInTime ignore both fields.
	Target model.RestoreTarget `json:"target,omitzero"`
	Reach  model.Place         `json:"reach,omitzero"`
	// Expired lists the backups to remove, oldest first. Backup, a full backup, follows them. Older
	// ones that are not listed must remain restorable.
	Expired []model.Backup `json:"expired,omitempty"`
	// Pinned are the IDs of older backups that need to remain restorable only to their own end.
	Pinned []string `json:"pinned,omitempty"`
	// InPlace and Consent are those of model.CopyArgs, for an engine with Delta.
	InPlace bool          `json:"inPlace,omitempty"`
	Consent model.Consent `json:"consent,omitempty"`
	// Restore identifies a restore of the cluster.
	Restore  uint64 `json:"restore,omitempty"`
	Dir      string `json:"dir,omitempty"`
	TakeOver bool   `json:"takeOver,omitempty"`
	// Keep exempts outlets from the isolation of a copy, which leaves its source running.
	Keep []model.Outlet `json:"keep,omitempty"`
	// Reclaim names another cluster. If that cluster owns the repository, PrepareBackups takes the
	// repository back, and the data that the other cluster added must no longer be restored.
	Reclaim string `json:"reclaim,omitempty"`
	// Existed reports that the cluster has used the repository before. An empty repository then
	// means that its storage is missing, and the repository must not be created again.
	Existed bool `json:"existed,omitempty"`
	// Damaged are the IDs of the backups that a verification has found damaged.
	Damaged []string `json:"damaged,omitempty"`

	// Progress receives the current task and its progress, and Note a fact that the operator should
	// know, as in model.Result.Notes. They do not block. Use them through Report and Notef.
	Progress func(model.Work) `json:"-"`
	Note     func(string)     `json:"-"`
	// Dial opens a stream to the BackupServer of the member whose service has the given address. It
	// is nil outside the agent.
	Dial func(ctx context.Context, address string) (io.ReadWriteCloser, error) `json:"-"`
}

// Report passes progress to the caller, if it wants any.
func (j BackupJob) Report(w model.Work) {
	if j.Progress != nil {
		j.Progress(w)
	}
}

// Notef passes a note to the caller, if it wants any.
func (j BackupJob) Notef(format string, args ...any) {
	if j.Note != nil {
		j.Note(fmt.Sprintf(format, args...))
	}
}

// Repository is a backup repository with this node's means of access. Its Name is always set.
type Repository struct {
	model.Repository
	// Cluster is this cluster's ID, for the repository's owner record.
	Cluster string `json:"cluster"`
	// SecretsDir is the directory on this host that holds the repository's secrets.
	SecretsDir string `json:"secretsDir"`
}

// NewRepository returns r as seen from a host whose directory of secrets is secretsDir.
func NewRepository(r model.Repository, cluster, secretsDir string) Repository {
	return Repository{Repository: r, Cluster: cluster, SecretsDir: filepath.Join(secretsDir, r.Secrets)}
}

// The files in Repository.SecretsDir. Each secret is one line.
const (
	EncryptionKeyFile = "encryption-key"
	AccessKeyIDFile   = "s3-access-key-id"
	SecretKeyFile     = "s3-secret-access-key"
	CAFile            = "s3-ca.pem" // optional
)

// SecretFiles returns the names of all files that Repository.SecretsDir can have.
func SecretFiles() []string {
	return []string{EncryptionKeyFile, AccessKeyIDFile, SecretKeyFile, CAFile}
}

// BackupSecrets are a repository's keys. They must never appear in arguments, logs, errors or
// results.
type BackupSecrets struct {
	// EncryptionKey is empty for an unencrypted repository.
	EncryptionKey string
	// AccessKeyID and SecretKey are empty for a directory, and with an instance role.
	AccessKeyID, SecretKey string
	// CAFile is the path of the CA certificates of the S3 endpoint; empty means the system's.
	CAFile string
}

// ReadSecrets reads the secrets that the repository needs. Call it for each operation, so that
// replaced files take effect.
func (r Repository) ReadSecrets() (BackupSecrets, error) {
	var s BackupSecrets
	var errs []error
	read := func(name string) string {
		secret, err := readSecret(filepath.Join(r.SecretsDir, name))
		errs = append(errs, err)
		return secret
	}
	if !r.Unencrypted {
		s.EncryptionKey = read(EncryptionKeyFile)
	}
	if r.S3 != nil {
		if !r.S3.InstanceRole {
			s.AccessKeyID, s.SecretKey = read(AccessKeyIDFile), read(SecretKeyFile)
		}
		ca := filepath.Join(r.SecretsDir, CAFile)
		if _, err := os.Stat(ca); !errors.Is(err, fs.ErrNotExist) {
			s.CAFile = ca
		}
	}
	if err := errors.Join(errs...); err != nil {
		return BackupSecrets{}, err
	}
	return s, nil
}

func readSecret(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("cannot read a secret of the backup repository: %w; "+
			"put the same file on every database host, readable by the database's user", err)
	}
	secret := strings.TrimSpace(string(data))
	if secret == "" || strings.ContainsAny(secret, "\r\n\x00") {
		return "", fmt.Errorf("%s must contain exactly one line", path)
	}
	return secret, nil
}
