package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman"
)

// The name of a spare directory ends in one of these prefixes followed by a timestamp.
const (
	copyPrefix  = ".copy-"      // data being created or discarded
	asidePrefix = ".set-aside-" // preserved data, which only an operator removes
	asideTime   = "20060102T150405.000000000Z"
)

func stamped(prefix string) string { return prefix + time.Now().UTC().Format(asideTime) }

// volumesName is the file that lists every volume that has had spare directories. Those can outlive
// the links to the volume.
const volumesName = "ferryman-volumes"

func (e *Engine) usedVolumes() []string {
	raw, _ := os.ReadFile(filepath.Join(e.cfg.Dir, volumesName))
	return strings.FieldsFunc(string(raw), func(r rune) bool { return r == '\n' })
}

// use checks that the volumes are writable, and records them in volumesName.
func (e *Engine) use(vs volumes) error {
	all := e.usedVolumes()
	for _, v := range vs {
		if err := os.MkdirAll(v.dir, 0o700); err != nil || !mayWrite(v.dir) {
			return errors.Join(errors.New(v.describeUnwritable()), err)
		}
		if v.link != "" && !slices.Contains(all, v.dir) {
			all = append(all, v.dir)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return keepFile(filepath.Join(e.cfg.Dir, volumesName), []byte(strings.Join(all, "\n")+"\n"))
}

func (v volume) describeUnwritable() string {
	how := "run `sudo ferryman setup` and restart the agent"
	if v.oid() != "" {
		how = "add that directory to database.tablespace_dirs, " + how
	}
	return fmt.Sprintf("the agent has no permission to write to %s; %s", v.dir, how)
}

// volumeWarnings returns a warning for each linked volume that use would refuse. It does not
// resolve the links, because the agent's unit may hide their targets.
func volumeWarnings(data string) (all []string) {
	links := []string{walDir}
	for _, oid := range entries(filepath.Join(data, tablespaceLinks)) {
		links = append(links, filepath.Join(tablespaceLinks, oid))
	}
	for _, link := range links {
		path := filepath.Join(data, link)
		if dir, err := os.Readlink(path); err == nil && !mayWrite(path) {
			all = append(all, "this node could be neither rewound nor re-cloned: "+
				volume{link, dir}.describeUnwritable())
		}
	}
	return all
}

// spares returns the spare directories with the given prefix, in all volumes.
func (e *Engine) spares(data, prefix string) []string {
	stems := []string{data}
	for _, dir := range append(e.usedVolumes(), data) {
		stems = append(stems, filepath.Join(dir, inScratch))
	}
	var all []string
	for _, stem := range stems {
		dir, begins := filepath.Split(stem + prefix)
		for _, name := range entries(dir) {
			if strings.HasPrefix(name, begins) {
				all = append(all, dir+name)
			}
		}
	}
	return all
}

// sweep removes the temporary directories of copies, including those left by a killed agent.
func (e *Engine) sweep(data string) error {
	var err error
	for _, dir := range e.spares(data, copyPrefix) {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	for _, dir := range append(e.usedVolumes(), data) {
		_ = os.Remove(filepath.Join(dir, scratch)) // fails if it contains preserved data
	}
	return err
}

// asides returns the preserved data directories, oldest first. They never change, so each is
// measured only once.
func (e *Engine) asides(data string) []ferryman.Aside {
	paths := e.spares(data, asidePrefix)
	if len(paths) == 0 {
		return nil
	}
	st, _ := e.load()
	e.mu.Lock()
	known := e.aside
	e.mu.Unlock()
	var all []ferryman.Aside
	for _, path := range paths {
		if st.Torn && st.Spare != "" && strings.HasSuffix(path, st.Spare) {
			continue // an operation is still using it
		}
		at := slices.IndexFunc(known, func(a ferryman.Aside) bool { return a.Path == path })
		if at >= 0 {
			all = append(all, known[at])
			continue
		}
		_, stamp, _ := strings.Cut(filepath.Base(path), asidePrefix)
		since, err := time.Parse(asideTime, stamp)
		if info, gone := os.Stat(path); err != nil && gone == nil {
			since = info.ModTime()
		}
		all = append(all, ferryman.Aside{Path: path, Bytes: sizeOf(path), Since: since})
	}
	slices.SortStableFunc(all, func(a, b ferryman.Aside) int { return a.Since.Compare(b.Since) })
	e.mu.Lock()
	defer e.mu.Unlock()
	e.aside = all
	return all
}

// sizeOf returns the total size of the regular files under dir, skipping any that it cannot stat.
func sizeOf(dir string) ferryman.Bytes {
	var all ferryman.Bytes
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		if info, err := d.Info(); err == nil && info.Mode().IsRegular() {
			all += ferryman.Bytes(info.Size())
		}
		return nil
	})
	return all
}
