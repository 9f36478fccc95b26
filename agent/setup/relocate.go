package setup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"ferryman/agent/config"
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/engine"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

const (
	// barrierDropIn keeps a unit from starting on half-moved files, even after a reboot.
	barrierDropIn = "59-relocating.conf"
	// relocatedSettings must sort after the operator's files in agent.d.
	relocatedSettings = "zz-relocated.yaml"
)

// relocationFile holds the relocationRecord from the first change to the last.
func relocationFile(i config.Instance) string { return filepath.Join(i.ConfigDir(), "relocating") }

type relocationRecord struct {
	engine.Relocation
	User, OldUnit string
	// Moved reports that the files are complete, so that the units may start.
	Moved bool
}

// Relocation moves a database to the unit and directories of its new major version.
type Relocation struct {
	Host       Host
	ConfigPath string
	// Load reads the configuration at ConfigPath.
	Load func() (config.Config, error)
	// AsUser runs RenameFiles as user if apply is set, and CheckRenames otherwise.
	AsUser func(user string, r engine.Relocation, apply bool) error
	// Unhold releases the packages of a major version.
	Unhold func(major string) error
	// ResumeUnit is the unit that completes an interrupted relocation.
	ResumeUnit string

	record relocationRecord
}

// Resume reports whether a relocation was interrupted. Run then finishes it.
func (m *Relocation) Resume() (bool, error) {
	path := filepath.Join(m.Host.Root, relocationFile(m.Host.Instance))
	if err := hostfs.ReadJSON(path, &m.record); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("cannot read %s, which records an interrupted relocation: %w", path, err)
	}
	return true, nil
}

// StopsDatabase reports whether Run will stop a node that is in service.
func (m *Relocation) StopsDatabase() bool {
	return !m.record.Moved && m.Host.active(m.Host.Instance.AgentUnit())
}

// Plan determines what Run would do, and reports whether any change is needed. desired is the text
// of the desired state, whose paths must remain valid. Plan changes nothing.
func (m *Relocation) Plan(desired string) (needed bool, err error) {
	h := m.Host
	cfg, err := m.Load()
	if err != nil {
		return false, err
	}
	all := cfg.All()
	if len(all) != 1 || all[0].Supervisor != config.SupervisorSystemd || builtin.Get(all[0].Engine).Relocation == nil {
		return false, nil
	}
	rest := cfg
	rest.Database, rest.Services = config.Database{}, nil
	fixed, err := json.Marshal(rest)
	if err != nil {
		return false, err
	}
	r, err := builtin.Get(all[0].Engine).Relocation(engine.ServiceOf(all[0]), h.Root, desired+string(fixed))
	if err != nil || r == nil {
		return false, err
	}
	old, oldFile, err := findUnit(h.Root, all[0].Unit)
	if err != nil {
		return false, err
	}
	unit, file, err := findUnit(h.Root, r.Settings["unit"])
	if err != nil {
		return false, fmt.Errorf("%w: %w", model.ErrRefused, err)
	}
	files, err := config.Files(filepath.Join(h.Root, m.ConfigPath))
	if err != nil {
		return false, err
	}
	m.record = relocationRecord{Relocation: *r, OldUnit: old,
		User: agentUser(filepath.Join(h.Root, dropInFor(h.Instance, h.Instance.AgentUnit())))}
	taken, _ := filepath.Glob(filepath.Join(h.Root, unitsDir, unit+".d", anyDropIn))
	isLocal := func(path string) bool { return within(path, filepath.Join(h.Root, unitsDir)) }
	refuse := func(format string, args ...any) (bool, error) {
		return false, fmt.Errorf("%w: %s", model.ErrRefused, fmt.Sprintf(format, args...))
	}
	switch last := files[len(files)-1]; {
	case m.record.User == "" || !h.exists(dropInFor(h.Instance, old)):
		return refuse("Ferryman does not run unit %s; run `ferryman setup` first", old)
	case len(cfg.Services) > 0: // a drop-in cannot extend an entry of a list
		return refuse("the agent's configuration lists its database under services; move it to the key database")
	case len(taken) > 0 || h.active(unit):
		return refuse("unit %s runs another server; stop that, or give it another unit", unit)
	case isLocal(oldFile) && !isLocal(file):
		return refuse("%s replaces the package's unit, and %s would lack its settings; move them to a drop-in", oldFile, unit)
	case len(files) > 1 && filepath.Base(last) > relocatedSettings:
		return refuse("%s would override the new settings; rename it to sort before %s", last, relocatedSettings)
	}
	return true, m.AsUser(m.record.User, *r, false)
}

// Print lists the plan.
func (m *Relocation) Print() {
	r := m.record
	step := func(format string, args ...any) { m.Host.printf("  - %s", printable(fmt.Sprintf(format, args...))) }
	m.Host.printf("On this host:")
	step("switch over if it is the primary, and stop the agent and %s", r.OldUnit)
	for _, move := range r.Moves {
		step("rename %s to %s, and correct the paths in the configuration", move.From, move.To)
	}
	step("write %s, and set up %s with the old unit's drop-ins", m.settingsFile(), r.Settings["unit"])
	step("release the packages of version %s, and start the agent", r.From)
	for _, note := range r.Notes {
		m.Host.printf("note: %s", printable(note))
	}
	if len(r.Moves) > 0 {
		m.Host.printf("note: correct the old paths in your own scripts, timers and monitoring")
	}
}

func (m *Relocation) settingsFile() string {
	return filepath.Join(config.DropIns(m.ConfigPath), relocatedSettings)
}

// Run executes the plan. The cluster must be able to tolerate the node's downtime.
func (m *Relocation) Run() error {
	h, r := m.Host, &m.record
	units := []string{h.Instance.AgentUnit(), r.OldUnit, h.Instance.GuardUnit(), r.Settings["unit"]} // in stop order
	if !r.Moved {
		if err := m.move(units); err != nil {
			return err
		}
	}
	for _, unit := range units {
		dir := filepath.Join(h.Root, unitsDir, unit+".d")
		if err := os.Remove(filepath.Join(dir, barrierDropIn)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		_ = syscall.Rmdir(dir) // fails unless it is empty
	}
	if err := h.reload(); err != nil {
		return err
	}
	if err := h.control("start", h.Instance.AgentUnit()); err != nil {
		return err
	}
	if err := m.Unhold(r.From); err != nil {
		return err
	}
	return cmp.Or(h.flush(), atomicfile.Remove(filepath.Join(h.Root, relocationFile(h.Instance))))
}

// move stops the units and makes all changes to files.
func (m *Relocation) move(units []string) error {
	h, r := m.Host, &m.record
	if err := m.save(); err != nil {
		return err
	}
	barrier := "# Written by `ferryman relocate`. If that was interrupted, run it again.\n" +
		"[Unit]\nConditionPathExists=!" + escape(relocationFile(h.Instance)) + "\n"
	for _, unit := range units {
		text := barrier
		if unit == h.Instance.AgentUnit() { // systemd starts this dependency even if the condition fails
			text += "Wants=" + m.ResumeUnit + "\n"
		}
		if err := writeFile(filepath.Join(h.Root, unitsDir, unit+".d", barrierDropIn), text, 0o644); err != nil {
			return err
		}
	}
	if err := h.reload(); err != nil {
		return err
	}
	for _, unit := range units {
		if err := h.control("stop", unit); err != nil {
			return err
		}
	}
	if err := m.AsUser(r.User, r.Relocation, true); err != nil {
		return err
	}
	if err := cmp.Or(m.moveDropIns(), m.writeSettings()); err != nil {
		return err
	}
	cfg, err := m.Load()
	if err != nil {
		return err
	}
	if cfg.Database.Unit != r.Settings["unit"] {
		return fmt.Errorf("an environment variable overrides database.unit in %s; unset it", m.settingsFile())
	}
	h.keepsOwners = true // the user has only renamed its own directories
	if err := h.Apply(cfg, m.ConfigPath); err != nil {
		return err
	}
	r.Moved = true
	return m.save()
}

func (m *Relocation) save() error {
	raw, err := json.MarshalIndent(m.record, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(filepath.Join(m.Host.Root, relocationFile(m.Host.Instance)), string(raw)+"\n", 0o644)
}

// moveDropIns moves the old unit's drop-ins to the new unit, except those that it already has.
// This includes setup's drop-in, which records whether the unit was enabled.
func (m *Relocation) moveDropIns() error {
	dirOf := func(unit string) string { return filepath.Join(m.Host.Root, unitsDir, unit+".d") }
	paths, err := filepath.Glob(filepath.Join(dirOf(m.record.OldUnit), "*.conf"))
	if err != nil {
		return err
	}
	for _, path := range paths {
		to := filepath.Join(dirOf(m.record.Settings["unit"]), filepath.Base(path))
		if _, err := os.Lstat(to); err == nil {
			continue
		}
		text, err := os.ReadFile(path)
		info, missing := os.Stat(path)
		if err = cmp.Or(err, missing); err == nil {
			err = writeFile(to, m.record.Translate(string(text)), info.Mode().Perm())
		}
		if err == nil {
			err = os.Remove(path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var settingLine = regexp.MustCompile(`(?m)^  (\w+): (.*)$`)

// writeSettings writes the new settings, merged with those of an earlier relocation.
func (m *Relocation) writeSettings() error {
	path := filepath.Join(m.Host.Root, m.settingsFile())
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	values := map[string]string{}
	for _, line := range settingLine.FindAllStringSubmatch(string(old), -1) {
		values[line[1]] = line[2]
	}
	for key, value := range m.record.Settings {
		values[key] = fmt.Sprintf("%q", value)
	}
	var text strings.Builder
	fmt.Fprintf(&text, "# Written by `ferryman relocate` for version %s. It overrides the other files.\ndatabase:\n", m.record.To)
	for _, key := range slices.Sorted(maps.Keys(values)) {
		fmt.Fprintf(&text, "  %s: %s\n", key, values[key])
	}
	return m.Host.write(path, text.String())
}

func writeFile(path, content string, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return atomicfile.Write(path, []byte(content), mode, atomicfile.RemoveLeftovers())
}

// control starts or stops a unit. Nothing runs in an image.
func (h Host) control(verb, unit string) error {
	if h.Root != "" {
		return nil
	}
	return h.systemctl(verb, unit)
}
