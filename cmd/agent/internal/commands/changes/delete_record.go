package changes

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// deletedFile has the desired state of a deleted cluster, which its backups lack. Its first line is
// a comment with the command that restores the cluster.
func (k *clusterCreator) deletedFile() string { return k.name + "-desired.yaml" }

const restoreComment = "# To restore: "

// saveDeleted writes that file. keyFile is "" if the backups' key has its usual name.
func (k *clusterCreator) saveDeleted(p unattended.Progress, doc model.Document, keyFile string) error {
	if doc.Backups == nil {
		return nil
	}
	if _, err := os.Stat(k.deletedFile()); err == nil {
		if _, _, saved := k.readDeleted(); !k.sharesRepository(saved, doc) {
			return cli.Usage("%s is in the way of the desired state that a restore needs; move it", k.deletedFile())
		}
	}
	command := "ferryman clusters create " + k.name + " --from-backups --login login.json"
	for _, flag := range [][2]string{{"package", p.Package}, {"network", strings.Join(p.Networks, ",")}, {"key-file", keyFile}} {
		if flag[1] != "" {
			command += fmt.Sprintf(" --%s %q", flag[0], flag[1])
		}
	}
	if len(doc.DNS.Names()) > 0 {
		command += " --dns-zone ZONE --dns-server SERVER --dns-key-file FILE"
	}
	// With the ID, a restore need not wait for the repository's heartbeat to expire.
	text, err := edit.Assign([]byte(p.Desired), []edit.Assignment{{Key: "backups.bootstrap", Value: fmt.Sprintf("{takeOverFrom: %q}", p.ID)}})
	if err != nil {
		return err
	}
	return atomicfile.Write(k.deletedFile(), append([]byte(restoreComment+command+"\n"), text...), 0o600)
}

// readDeleted returns zero values unless saveDeleted has written the file.
func (k *clusterCreator) readDeleted() (command, text string, doc model.Document) {
	raw, _ := os.ReadFile(k.deletedFile())
	rest, ours := strings.CutPrefix(string(raw), restoreComment)
	command, text, _ = strings.Cut(rest, "\n")
	doc, err := source.Parse([]byte(text), "")
	if !ours || err != nil {
		return "", "", model.Document{}
	}
	return command, text, doc
}

// deletedCluster returns the desired state and the ID that `clusters delete` has saved, if any.
func (k *clusterCreator) deletedCluster() (text, id string, err error) {
	_, text, doc := k.readDeleted()
	if len(doc.DNS.Names()) > 0 && k.dns.Zone == "" {
		err = cli.Usage("%s has DNS names, whose settings were deleted with the cluster; pass --dns-zone and the flags "+
			"that it needs, or remove dns from that file", k.deletedFile())
	}
	return text, doc.Backups.TakeOverFrom(), err
}

func (k *clusterCreator) sharesRepository(a, b model.Document) bool {
	place := func(r model.Repository) string {
		r.Name = cmp.Or(r.Name, k.name)
		return r.String()
	}
	return a.Backups != nil && b.Backups != nil && place(a.Backups.Repository) == place(b.Backups.Repository)
}

// succeedDeleted prepares for a new cluster with the name of a deleted one, whose secrets it must
// not inherit, and whose backups need the files.
func (k *clusterCreator) succeedDeleted(doc model.Document) error {
	_, _, old := k.readDeleted()
	if old.Backups == nil {
		return nil
	} else if k.sharesRepository(old, doc) {
		return fmt.Errorf("%w: the repository has the backups of the deleted cluster %s; restore them with --from-backups, or pass "+
			"--set backups.repository.name=%[2]s.2; if you have removed them, remove %s and %[2]s-password too",
			model.ErrConflict, k.name, k.deletedFile())
	}
	dir := filepath.Base(cmp.Or(old.Backups.TakeOverFrom(), k.name)) + "-deleted"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	// The desired state goes last, so that an interrupted run continues here.
	for _, file := range []string{k.name + "-backup-key", k.name + "-password", k.name + "-ca.pem", k.deletedFile()} {
		content, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err == nil {
			err = atomicfile.Write(filepath.Join(dir, file), content, 0o600)
		}
		if err == nil && !isSameFile(file, k.backups.keyFile) {
			err = os.Remove(file)
		}
		if err != nil {
			return fmt.Errorf("cannot move the files of the deleted cluster to %s: %w", dir, err)
		}
	}
	cli.Say(k.cmd, "moved the files of the deleted cluster %s to %s; its backups need them", k.name, dir)
	return nil
}

func isSameFile(a, b string) bool {
	first, _ := os.Stat(a)
	second, _ := os.Stat(b)
	return first != nil && second != nil && os.SameFile(first, second)
}
