// Package fake is an in-memory journal file for tests, with failure injection at each write.
package fake

import (
	"fmt"
	"io/fs"
	"slices"
	"sync"
)

// File is a runner.File in memory; the zero value was never written. It outlives the agent that
// writes it, as a disk does.
type File struct {
	mu      sync.Mutex
	content []byte
	written bool
	aside   [][]byte
	saves   int
	fault   func(save int) Fault
}

// Fault is the result of one write.
type Fault int

// A write succeeds, fails and leaves the old content, or fails although the new content is there (a
// sync that failed after the rename).
const (
	None Fault = iota
	Lost
	Kept
)

// Set replaces the content, as if it had been saved.
func (f *File) Set(content []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.content, f.written = slices.Clone(content), true
}

// Fault installs a function that decides the result of each later write, numbered from 1. Nil means
// that all writes succeed.
func (f *File) Fault(fault func(save int) Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.saves, f.fault = 0, fault
}

// Saves returns the number of writes attempted since Fault was called.
func (f *File) Saves() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.saves
}

// Aside returns the contents passed to SetAside.
func (f *File) Aside() [][]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.aside)
}

// Load implements runner.File.
func (f *File) Load() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.written {
		return nil, fs.ErrNotExist
	}
	return slices.Clone(f.content), nil
}

// Save implements runner.File.
func (f *File) Save(content []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.saves++
	fault := None
	if f.fault != nil {
		fault = f.fault(f.saves)
	}
	if fault != Lost {
		f.content, f.written = slices.Clone(content), true
	}
	if fault != None {
		return fmt.Errorf("write %d: no space left on the fake device", f.saves)
	}
	return nil
}

// SetAside implements runner.File.
func (f *File) SetAside(content []byte) (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.aside = append(f.aside, slices.Clone(content))
	return fmt.Sprintf("aside %d", len(f.aside)), nil
}
