package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// HostCheck checks what the start of a data node needs from its host.
type HostCheck struct {
	*Node
	Space  *SpaceCheck
	Dirs   *DirCheck
	Memory *MemoryCheck
}

// Check checks that the host can run a data node with the given parameters.
func (d *HostCheck) Check(ctx context.Context, v local.Snapshot, home string, parameters map[string]string) error {
	own := model.ParametersOf(parameters, product.RoleData)
	if err := cmp.Or(d.CheckStart(v, own), d.Memory.checkDataMemory(v, own), d.Space.CheckRedoLog(v, own),
		d.Dirs.CheckOwnDirs(ctx, v, own), d.Dirs.checkNewDirs(ctx, v, own)); err != nil {
		return err
	}
	return cmp.Or(d.Memory.CheckSizing(ctx, v, home, parameters), d.Space.CheckRoomForCopy(ctx, v, home, own))
}

// CheckStart makes the checks that are cheap enough for Status. They are repeated before the node
// is stopped or its files are moved, because the host may have changed since the preflight.
func (d *HostCheck) CheckStart(v local.Snapshot, own configini.Params) error {
	return cmp.Or(d.Memory.CheckMemory(v, own), d.CheckPassword(own))
}

// mayHavePassword matches an option file that sets the password, or includes others.
var mayHavePassword = regexp.MustCompile(`(?m)^\s*((loose[-_])?filesystem[-_]password\s*=|!include)`)

// CheckPassword fails if the node would exit because nothing gives it the password for its files.
func (d *HostCheck) CheckPassword(own configini.Params) error {
	if option.SizeParameter(own, "EncryptedFileSystem", 0) == 0 {
		return nil
	}
	if options, _ := os.ReadFile(d.Cfg.Extra[option.KeyConfigFile]); mayHavePassword.Match(options) {
		return nil
	}
	return errors.New("EncryptedFileSystem needs a password; set filesystem-password in the [ndbd] group " +
		"of an option file, and name that file as the data service's config_file")
}

// CheckSpare is the preflight of a service that may be given a data node. Its blockers can hold up
// a repair, so they include only what would make the start fail. It fails if the answer is unknown.
func (d *HostCheck) CheckSpare(ctx context.Context, v local.Snapshot, args model.Args) (model.Result, error) {
	own := model.ParametersOf(args.Parameters, product.RoleData)
	created := v.Topology != nil && v.Topology.Created
	refusal := cmp.Or(d.CheckStart(v, own), d.Space.CheckRedoLog(v, own), d.checkProgram(ctx, args))
	if refusal == nil {
		refusal = d.Memory.CheckSizing(ctx, v, args.Home, args.Parameters)
	}
	files, doubt := InitialFiles(own), error(nil)
	if created && refusal == nil {
		files, doubt = d.Dirs.ListFiles(ctx, v, args.Home)
	}
	if dirs := FileDirs(files); created && len(dirs) > 0 {
		refusal = cmp.Or(refusal, d.checkAloneOnHost(v, dirs[0]))
	}
	dirs := slices.Concat([]directory{{"data_dir", d.Cfg.Dir, 0}}, d.Dirs.ParameterDirs(own, 0), FileDirs(files))
	if err := d.Dirs.CheckDirs(ctx, dirs); errors.Is(err, ErrUnverifiable) {
		doubt = cmp.Or(doubt, err)
	} else {
		refusal = cmp.Or(refusal, err)
	}
	if refusal != nil && ctx.Err() == nil {
		return model.Result{Blockers: []string{refusal.Error()}}, nil
	}
	return model.Result{}, cmp.Or(ctx.Err(), doubt)
}

// checkProgram fails if the server does not run on this host. A package is installed only later.
func (d *HostCheck) checkProgram(ctx context.Context, args model.Args) error {
	if args.Home == "" && args.Version != "" {
		return nil
	}
	program, err := d.Programs.Server(args.Home)
	if err == nil {
		_, err = binaries.ProgramVersion(ctx, program)
	}
	return err
}

// checkAloneOnHost fails if a new data node would overwrite the files of a running one in dir.
func (d *HostCheck) checkAloneOnHost(v local.Snapshot, dir directory) error {
	for _, p := range v.Topology.OfRole(product.RoleData) {
		if p.Address != d.Cfg.Address && cluster.HostOf(p.Address) == cluster.HostOf(d.Cfg.Address) {
			return fmt.Errorf("%s in %s has an absolute name, so it would be shared with data node %d on this "+
				"host; use another host", dir.purpose, dir.Path, p.ID)
		}
	}
	return nil
}
