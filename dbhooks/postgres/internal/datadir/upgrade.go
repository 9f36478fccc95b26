package datadir

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

// upgradeName is the file in Config.Dir that holds the Upgrade.
const upgradeName = "ferryman-major-upgrade.json"

// UpgradePrefix begins the suffix of the spare directories of a major upgrade.
const UpgradePrefix = ".upgrade-"

// UpgradeStage is the progress of this node's files in a major upgrade.
type UpgradeStage string

// The stages, in order. From UpgradeHalted on, the server must not be started.
const (
	UpgradeNone       UpgradeStage = ""
	UpgradePrepared   UpgradeStage = "prepared"
	UpgradeStopping   UpgradeStage = "stopping" // the shutdown is waiting for logical replication
	UpgradeHalted     UpgradeStage = "halted"
	UpgradeLinking    UpgradeStage = "linking"
	UpgradeLinked     UpgradeStage = "linked" // New is complete, and shares its tables with Here
	UpgradeVacating   UpgradeStage = "vacating"
	UpgradeInstalling UpgradeStage = "installing"
	UpgradeInstalled  UpgradeStage = "installed"
	UpgradeReserve    UpgradeStage = "reserve" // the data start only as the reserve
)

// Upgrade is this node's record of the current or latest major upgrade. It is saved before each
// change that it describes.
type Upgrade struct {
	ID    uint64       `json:"id,omitempty"`
	Stage UpgradeStage `json:"stage,omitempty"`
	// Runs is the major version that the cluster last assigned to this node.
	Runs string `json:"runs,omitempty"`
	// From and To are the two versions.
	From UpgradeSide `json:"from,omitzero"`
	To   UpgradeSide `json:"to,omitzero"`
	// Here are the volumes of the database, and Old those that receive the old version's files.
	// New receives the converted ones; its tablespaces are those of Here.
	Here Volumes `json:"here,omitempty"`
	Old  Volumes `json:"old,omitempty"`
	New  Volumes `json:"new,omitempty"`
	// Role is the superuser that initdb created.
	Role string `json:"role,omitempty"`
	// Logical reports that the new version needs wal_level logical; see package reserve.
	Logical bool `json:"logical,omitempty"`
	// Slots are the users' logical replication slots at the final checkpoint.
	Slots []UpgradeSlot `json:"slots,omitempty"`
}

// UpgradeSide is one version of a major upgrade.
type UpgradeSide struct {
	Major   int    `json:"major"`
	Program string `json:"program"`
	// Settings are those that a private server needs in order to open the data.
	Settings map[string]string `json:"settings"`
}

// UpgradeSlot is a logical replication slot that must exist again in the new version.
type UpgradeSlot struct {
	Name     string `json:"slot_name"`
	Plugin   string `json:"plugin"`
	Database string `json:"database"`
	TwoPhase bool   `json:"two_phase"`
}

// Holds reports whether the data may be opened only by the upgrade's own operations.
func (u Upgrade) Holds() bool {
	return u.Stage != UpgradeNone && u.Stage != UpgradePrepared && u.Stage != UpgradeStopping
}

// LoadUpgrade returns the record, or the zero value if there is none.
func (d *Dir) LoadUpgrade() (u Upgrade, err error) {
	path := filepath.Join(d.cfg.Dir, upgradeName)
	raw, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(raw, &u)
	}
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil {
		return u, fmt.Errorf("cannot read %s, which records the progress of a major upgrade: %w", path, err)
	}
	return u, nil
}

// SaveUpgrade durably records u in the given stage.
func (d *Dir) SaveUpgrade(u *Upgrade, stage UpgradeStage) error {
	u.Stage = stage
	return fsutil.SaveRecord(d.cfg.Dir, upgradeName, u)
}

// CheckNotHeld returns an error if a major upgrade is in charge of the data.
func (d *Dir) CheckNotHeld() error {
	u, err := d.LoadUpgrade()
	if err == nil && u.Holds() {
		err = fmt.Errorf("%w: a major upgrade is in charge of the data (stage %s in %s); the agent will start the "+
			"server once the cluster has decided on its version", model.ErrConflict, u.Stage,
			filepath.Join(d.cfg.Dir, upgradeName))
	}
	return err
}

// VersionDirs returns the directories of a major version in the tablespaces.
func (vs Volumes) VersionDirs(major int) (dirs []string) {
	for _, v := range vs {
		for _, name := range fsutil.Entries(v.Dir) {
			if v.OID() != "" && isVersionDir(name, fmt.Sprint(major)) {
				dirs = append(dirs, filepath.Join(v.Dir, name))
			}
		}
	}
	return dirs
}

// Create makes the volumes, and the links to them in the data directory.
func (vs Volumes) Create() error {
	err := os.MkdirAll(vs.Data(), 0o700)
	for _, v := range vs[1:] {
		if err == nil {
			err = v.linkFrom(vs.Data())
		}
	}
	return err
}
