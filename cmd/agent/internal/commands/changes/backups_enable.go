package changes

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/plan/assess"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/dbhooks"
	"ferryman/model"
)

// backupsEnabler is one run of `ferryman backups enable`.
type backupsEnabler struct {
	desiredEditor
	s3              model.S3Repository
	keyFile, caFile string
	repository      model.Repository
	// envPrefix precedes the names of the variables with the S3 key.
	envPrefix string
	// knownCAs are the defaults of caFile, by S3 endpoint.
	knownCAs map[string]string
}

// BackupsEnableCommand returns the one command under `backups` that changes the desired state.
func BackupsEnableCommand() *cobra.Command {
	b := backupsEnabler{incidental: true}
	c := &cobra.Command{Use: "enable {DIRECTORY | s3://BUCKET[/PREFIX]}", Short: "Turn backups on, and take and verify the first",
		Args: cobra.ExactArgs(1),
		Long: `Create an encryption key, give it to all database hosts, test the repository from each, and add
it to the desired state. Then wait until the first backup has passed a test restore. Run it as
root on any database host, or from outside. It is safe to repeat.

No backup can be read without the key, so you get it before the hosts do, unless you supply it with
--key-file. On a host, it is printed to standard output. From outside, it is saved on your computer.

For S3, the access key is read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and must not be
temporary. To replace it, repeat the command with the new one, which is tested first. A directory
must be shared by all database hosts, and be listed in backups.directories on each.

PostgreSQL is restarted once, one node at a time, to turn WAL archiving on.`,
		Example: `ferryman backups enable /mnt/backups >orders-backup-key
ferryman backups enable s3://example-backups --endpoint https://s3.eu-west-1.amazonaws.com --region eu-west-1`,
		RunE: func(c *cobra.Command, args []string) (err error) {
			if b.repository, err = parseRepository(args[0], b.s3); err != nil {
				return err
			}
			return b.open(c, b.enable)
		}}
	b.addRepositoryFlags(c)
	b.addFlags(c) // last, because --ca-file is not the api-server's here
	return c
}

func (b *backupsEnabler) addRepositoryFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&b.s3.Endpoint, "endpoint", "", "`URL` of the S3 service")
	f.StringVar(&b.s3.Region, "region", "", "region of the S3 bucket")
	f.BoolVar(&b.s3.PathStyle, "path-style", false, "put the bucket in the URL's path instead of its host name")
	f.BoolVar(&b.s3.InstanceRole, "instance-role", false, "use each host's EC2 instance profile instead of an access key")
	f.StringVar(&b.caFile, "ca-file", "", "`file` with the CA certificates of the S3 service")
	f.StringVar(&b.keyFile, "key-file", "", "`file` with the encryption key: your own, or the one that the repository has already")
}

func parseRepository(location string, s3 model.S3Repository) (model.Repository, error) {
	u, err := url.Parse(location)
	switch {
	case filepath.IsAbs(location) && s3 == model.S3Repository{}:
		return model.Repository{Path: filepath.Clean(location)}, nil
	case filepath.IsAbs(location):
		return model.Repository{}, cli.Usage("the flags for S3 do not apply to a directory")
	case err != nil || u.Scheme != "s3" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return model.Repository{}, cli.Usage("the repository must be an absolute path, or s3://BUCKET with an optional prefix")
	case s3.Endpoint == "" || s3.Region == "":
		return model.Repository{}, cli.Usage("S3 needs --endpoint and --region")
	}
	s3.Bucket, s3.Prefix = u.Host, strings.Trim(u.Path, "/")
	return model.Repository{S3: &s3}, nil
}

func (b *backupsEnabler) enable() error {
	accepted := b.before.State.Accepted
	if accepted == nil || b.before.State.Standby != nil {
		return fmt.Errorf("%w: this command needs a cluster with a desired state and its own primary; follow "+
			"docs/backups/schedules.md instead", model.ErrRefused)
	}
	if len(accepted.Document.Database.Roles) > 0 && b.before.State.Topology == nil {
		return fmt.Errorf("%w: the database does not exist yet; wait until `ferryman status` shows its nodes", model.ErrRefused)
	}
	old := accepted.Document.Backups
	if old != nil && (old.Repository.String() != b.repository.String() || old.Repository.Secrets != "" || old.Repository.Unencrypted) {
		return fmt.Errorf("%w: the cluster already has backups, in %s; change them with `ferryman desired edit`, "+
			"or start again after `ferryman desired set --unset backups`",
			model.ErrConflict, old.Repository)
	}
	access, err := b.accessFiles(old == nil)
	if err != nil {
		return err
	}
	key, err := b.encryptionKey(old != nil)
	if err == nil && (key.Content != nil || b.Tunnel == nil) { // some of NDB's hosts have none
		err = b.handOver(key, old != nil)
	}
	switch {
	case err != nil:
	case old == nil:
		err = b.shareSecrets(key.Content)
	case access != nil:
		_, err = rotate(b.cmd, &b.Console, b.client, rpc.NewSecret{Secret: model.SecretS3Key, Files: access})
	default:
		cli.Say(b.cmd, "backups are configured already, so the hosts keep their secrets")
	}
	if err != nil {
		return err
	}
	repository, err := json.Marshal(b.repository)
	// After a new key, the editor's "nothing was changed" would be untrue.
	unchanged := old != nil && access != nil && b.out == "" && reflect.DeepEqual(old.Repository, b.repository)
	if err == nil && !unchanged {
		err = b.assignAsMessages(edit.Assignment{Key: "backups.repository", Value: string(repository)})
	}
	if err == nil && !unchanged && b.out == "" {
		err = b.awaitRollout(nil)
	}
	if err != nil || b.out != "" {
		return err
	}
	if old != nil { // an earlier backup proves nothing about today's key
		err = b.testRepository()
	}
	if err != nil {
		return err
	}
	return b.awaitFirstBackup()
}

func (b *backupsEnabler) shareSecrets(key []byte) error {
	secrets, err := b.collectSecrets(key)
	if err == nil {
		err = b.Within(b.cmd, func(ctx context.Context) error { return b.client.ShareSecrets(ctx, secrets) })
	}
	if err == nil {
		cli.Say(b.cmd, "the database hosts have the backups' secrets now")
	}
	return err
}

// testRepository has the cluster use the repository now, and waits for earlier problems to end.
func (b *backupsEnabler) testRepository() error {
	const settleTime = time.Minute
	cli.Say(b.cmd, "testing the repository")
	request := model.Request{Kind: model.RequestListBackups}
	if status := assess.BackupsOf(b.before, false); status != nil && (status.Failing || status.Gap != "") {
		request.Kind = model.RequestBackup
	}
	if _, err := b.RunBackupRequest(b.cmd, b.client, request, 0, func(model.Report) {}); err != nil {
		return err
	}
	var problems []string
	_, err := b.Await(b.cmd, b.client, settleTime, func(r model.Report) (bool, error) {
		problems = cmp.Or(assess.BackupsOf(r, false), &model.BackupStatus{}).Problems
		return len(problems) == 0, nil
	})
	if err != nil && len(problems) > 0 {
		return fmt.Errorf("the repository is accessible, but %s; see `ferryman status`", problems[0])
	}
	return err
}

// encryptionKey returns the key that the backups will have, and where the operator finds it. A key
// that the host has is kept. A command from outside saves a copy on the operator's computer.
func (b *backupsEnabler) encryptionKey(inUse bool) (key onhost.SecretFile, err error) {
	key, err = onhost.BackupsKey.Call(b.cmd.Context(), &b.Console, b.client, onhost.None{})
	switch {
	case inUse && b.Tunnel == nil && key.Path != "":
		return key, nil
	case inUse:
	case b.keyFile != "":
		key.Content, err = os.ReadFile(b.keyFile)
	case key.Content == nil:
		key.Content = []byte(rand.Text() + rand.Text() + "\n")
	}
	if err != nil {
		return key, fmt.Errorf("cannot read the encryption key: %w; pass it with --key-file", err)
	}
	// The copy is named by its digest, so that it replaces no other key.
	if b.Tunnel != nil && key.Content != nil {
		name := fmt.Sprintf("%s-%.4x.key", filepath.Base(b.before.State.Cluster), sha256.Sum256(key.Content))
		key.Path, err = contexts.Write(key.Content, "backups", name)
	}
	return key, err
}

// handOver gives the operator the key, unless it is the operator's own.
func (b *backupsEnabler) handOver(key onhost.SecretFile, inUse bool) error {
	const advice = "KEEP A COPY of %s away from the cluster: without it, no backup can be read"
	if b.keyFile != "" && !inUse {
		key.Path = b.keyFile
	}
	if b.Tunnel != nil || key.Path == b.keyFile || key.Content == nil {
		cli.Say(b.cmd, advice, key.Path)
		return nil
	}
	if !inUse && isDiscarded(b.cmd.OutOrStdout()) {
		return cli.Usage("standard output is discarded, so only the database hosts would have the backups' key; " +
			"redirect it to a file, or supply a key with --key-file")
	}
	cli.ProtectOutput(b.cmd)
	cli.Say(b.cmd, advice, "the key on standard output")
	if _, err := fmt.Fprintln(b.cmd.OutOrStdout(), strings.TrimSpace(string(key.Content))); err != nil {
		return fmt.Errorf("cannot print the backups' key: %w", err)
	}
	if !inUse && !b.yes && !cli.Agreed(b.cmd, "Do you have a copy of the key on another computer?") {
		return cli.ErrDeclined
	}
	return nil
}

func isDiscarded(w io.Writer) bool {
	f, isFile := w.(*os.File)
	if !isFile {
		return false
	}
	info, err := f.Stat()
	null, _ := os.Stat(os.DevNull) // SameFile accepts nil
	return err != nil || os.SameFile(info, null)
}

// collectSecrets returns what the hosts need.
func (b *backupsEnabler) collectSecrets(key []byte) (all rpc.Secrets, err error) {
	if line := strings.TrimSpace(string(key)); line == "" || strings.Contains(line, "\n") {
		return all, cli.Usage("the encryption key must be one line of text")
	}
	access, err := b.accessFiles(true)
	all.Backups = append([]rpc.BackupSecret{{Name: dbhooks.EncryptionKeyFile, Content: key}}, access...)
	return all, err
}

// accessFiles returns the S3 key and the CA that the operator has supplied.
func (b *backupsEnabler) accessFiles(needsKey bool) (files []rpc.BackupSecret, _ error) {
	add := func(name string, content []byte) {
		files = append(files, rpc.BackupSecret{Name: name, Content: content})
	}
	id, secret := os.Getenv(b.envPrefix+"AWS_ACCESS_KEY_ID"), os.Getenv(b.envPrefix+"AWS_SECRET_ACCESS_KEY")
	switch s3 := b.repository.S3; {
	case s3 == nil || s3.InstanceRole, !needsKey && id == "" && secret == "":
	case id == "" || secret == "":
		return nil, cli.Usage("set %sAWS_ACCESS_KEY_ID and %[1]sAWS_SECRET_ACCESS_KEY, or pass --instance-role", b.envPrefix)
	case os.Getenv(b.envPrefix+"AWS_SESSION_TOKEN") != "" || strings.HasPrefix(id, "ASIA"): // the prefix of keys from STS
		return nil, cli.Usage("these AWS credentials are temporary, so the backups would stop when they expire; " +
			"use a long-term access key without AWS_SESSION_TOKEN, or pass --instance-role")
	default:
		add(dbhooks.AccessKeyIDFile, []byte(id+"\n"))
		add(dbhooks.SecretKeyFile, []byte(secret+"\n"))
	}
	if b.caFile != "" {
		authorities, err := os.ReadFile(b.caFile)
		if err != nil {
			return nil, cli.Usage("--ca-file: %w", err)
		}
		add(dbhooks.CAFile, authorities)
	} else if s3 := b.repository.S3; s3 != nil && b.knownCAs[s3.Endpoint] != "" {
		add(dbhooks.CAFile, []byte(b.knownCAs[s3.Endpoint]))
	}
	return files, nil
}

func (b *backupsEnabler) awaitFirstBackup() error {
	if before := assess.BackupsOf(b.before, false); before == nil || before.Verified == nil {
		cli.Say(b.cmd, "waiting for the first backup and its test restore")
	}
	_, err := b.Await(b.cmd, b.client, 0, func(r model.Report) (bool, error) {
		status := assess.BackupsOf(r, false)
		if status == nil {
			return true, errors.New("a newer desired state has turned the backups off")
		} else if status.Verified != nil || status.Checked != nil || status.Last != nil && r.State.BackupPolicy().VerifyEvery == model.Never {
			return true, nil
		}
		for _, st := range r.State.Steps {
			failed := !st.Open() && !st.Outcome.Done() && st.Outcome.Status != model.StatusCancelled
			if failed && st.ID > b.before.State.LastStep && (st.Op == model.OpBackupCreate || st.Op == model.OpBackupVerify ||
				st.Op == model.OpBackupPrepare) {
				return true, fmt.Errorf("operation %s failed on %s: %s; the cluster keeps retrying, see `ferryman status`",
					st.Op, r.State.NodeName(st.Node), st.Outcome.Reason)
			}
		}
		return false, nil
	})
	if err == nil {
		cli.Say(b.cmd, "backups are on; `ferryman backups list` shows them")
	}
	return err
}
