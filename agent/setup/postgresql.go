package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/agent/config"
)

// layout finds where a PostgreSQL has its files, for the units to be allowed to write there.
func (h Host) layout(db *database, unitFile string) error {
	if db.Engine != config.EnginePostgreSQL {
		return nil
	}
	if rules := h.pathSetting(db.ConfigFile, "hba_file"); rules != "" {
		db.access = filepath.Dir(rules)
	}
	data := cmp.Or(db.PGData, h.pathSetting(db.ConfigFile, "data_directory"))
	if data == "" {
		data = filepath.Join(db.DataDir, "data")
		ofUnit, err := variable(h.Root, db.unit, unitFile, "PGDATA")
		if err != nil {
			return err
		}
		_, none := os.Stat(filepath.Join(h.Root, data, "PG_VERSION"))
		if ofUnit = filepath.Clean(ofUnit); none != nil && filepath.IsAbs(ofUnit) && ofUnit != data {
			data, db.PGData, db.learned = ofUnit, ofUnit, true
		}
	}
	db.volumes = append([]string{filepath.Clean(data)}, db.Tablespaces()...)
	links := []string{filepath.Clean(data), filepath.Join(data, "pg_wal")}
	spaces, _ := os.ReadDir(filepath.Join(h.Root, data, "pg_tblspc"))
	for _, space := range spaces {
		links = append(links, filepath.Join(data, "pg_tblspc", space.Name()))
	}
	for _, link := range links {
		to, err := os.Readlink(filepath.Join(h.Root, link))
		if !filepath.IsAbs(to) {
			to = filepath.Join(filepath.Dir(link), to)
		}
		if to = filepath.Clean(to); err == nil && !slices.Contains(db.volumes, to) {
			db.volumes = append(db.volumes, to)
		}
	}
	return nil
}

// pathSetting is the whole path that a postgresql.conf has for a setting; empty where it has none.
func (h Host) pathSetting(file, name string) string {
	text, _ := os.ReadFile(filepath.Join(h.Root, file))
	all := regexp.MustCompile(`(?m)^\s*`+name+`\s*=?\s*'(/[^'\n]+)'`).FindAllSubmatch(text, -1)
	if len(all) == 0 {
		return ""
	}
	return string(all[len(all)-1][1]) // the last one counts
}

// notePGData tells the agent the data directory that a unit names. That is configuration from then
// on, and is never removed: without it the agent would look for the data elsewhere.
func (h Host) notePGData(cfg config.Config, configPath string, db *database) error {
	switch {
	case !db.learned:
		return nil
	case within(filepath.Clean(db.DataDir), db.PGData):
		return fmt.Errorf("database.data_dir is in %s, the PGDATA of unit %s: leave data_dir out",
			db.PGData, db.unit)
	case len(cfg.Services) > 0: // a list is not added to from another file
		return fmt.Errorf("unit %s has its data in %s: name that as pgdata of service %s",
			db.unit, db.PGData, db.Slot)
	}
	_, err := h.write(filepath.Join(h.Root, config.DropIns(configPath), "00-pgdata.yaml"),
		fmt.Sprintf("# PGDATA of %s, as `ferryman setup` found it.\ndatabase:\n  pgdata: %q\n",
			db.unit, db.PGData))
	return err
}

// ownVolumes makes the directories that the agent's configuration names, and gives new disks to the
// database's user. Where a link leads is that user's to say, and so nothing is given for one.
func (h Host) ownVolumes(db *database) error {
	const lost = "lost+found"
	for _, dir := range append([]string{db.PGData}, db.Tablespaces()...) {
		held, _ := os.ReadDir(dir)
		used := slices.ContainsFunc(held, func(e os.DirEntry) bool {
			return e.Name() != lost && e.Name() != "pg_wal"
		})
		if dir != "" && !used {
			if err := h.give(db.user, dir, false); err != nil {
				return err
			}
		}
	}
	if len(db.volumes) == 0 {
		return nil
	}
	// pg_basebackup and pg_rewind fail at a directory that the server cannot read.
	for _, dir := range append([]string{filepath.Join(db.volumes[0], "pg_wal")}, db.volumes...) {
		owner, _ := h.owner(dir)
		if _, err := os.Lstat(filepath.Join(dir, lost)); err == nil && owner == db.user {
			if err := h.give(db.user, filepath.Join(dir, lost), false); err != nil {
				return err
			}
		}
	}
	return nil
}

var unitWord = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|[^\s"'])+`)

// variable is what a unit has in its environment under a name. Files count for more, as in systemd.
func variable(root, unit, path, name string) (value string, err error) {
	lines, err := settings(root, unit, path, "Environment")
	if err != nil {
		return "", err
	}
	files, err := settings(root, unit, path, "EnvironmentFile")
	if err != nil {
		return "", err
	}
	all := unitWord.FindAllString(expand(unit, strings.Join(lines[1+lastEmpty(lines):], " ")), -1)
	for _, file := range files[1+lastEmpty(files):] {
		raw, _ := os.ReadFile(filepath.Join(root, expand(unit, strings.TrimPrefix(file, "-"))))
		all = slices.AppendSeq(all, strings.Lines(string(raw)))
	}
	for _, word := range all {
		word = strings.NewReplacer(`"`, "", `'`, "").Replace(strings.TrimSpace(word))
		if said, ok := strings.CutPrefix(word, name+"="); ok {
			value = said
		}
	}
	return value, nil
}
