package ndb

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

const (
	preservedInfix = ".set-aside."
	preservedTime  = "20060102T150405Z"
)

// preserve moves a directory aside.
func preserve(dir string) (model.Result, error) {
	to := dir + preservedInfix + time.Now().UTC().Format(preservedTime)
	if err := atomicfile.Rename(dir, to); err != nil {
		return model.Result{}, fmt.Errorf("cannot preserve the files in %s: %w", dir, err)
	}
	return model.Result{SetAside: to}, nil
}

// preservedDirs remembers the sizes of preserved directories, which never change.
type preservedDirs struct {
	mu    sync.Mutex
	sizes map[string]model.Bytes
}

// list returns the earlier contents of dir that preserve has moved, oldest first.
func (p *preservedDirs) list(dir string) (all []model.Aside) {
	parent, prefix := filepath.Split(dir + preservedInfix)
	entries, _ := os.ReadDir(parent)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, entry := range entries {
		stamp, ok := strings.CutPrefix(entry.Name(), prefix)
		since, err := time.Parse(preservedTime, stamp)
		if !ok || err != nil {
			continue
		}
		path := filepath.Join(parent, entry.Name())
		if _, known := p.sizes[path]; !known {
			if p.sizes == nil {
				p.sizes = map[string]model.Bytes{}
			}
			p.sizes[path] = sizeOf(path)
		}
		all = append(all, model.Aside{Path: path, Bytes: p.sizes[path], Since: since})
	}
	return all
}
