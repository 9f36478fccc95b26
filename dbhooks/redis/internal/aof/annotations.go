package aof

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
)

// With aof-timestamp-enabled, the AOF has lines such as "#TS:1700000000" between its commands. They
// are not replicated, so they must not count when sizes are compared with replication offsets.

// section is the part of an AOF file from a command's first byte to the end.
type section struct {
	File
	begin int64
}

// annotationCounts remembers the results of annotationSize. They are needed only while the AOF does
// not grow, but then for each status.
type annotationCounts struct {
	mu    sync.Mutex
	sizes map[section]int64
}

// maxCounts exceeds the number of sections that a status needs.
const maxCounts = 8 * markCount

// annotationSize returns how many bytes of f, from begin to its end, are annotations. It reports
// false if that part cannot be read as commands.
func (l *Log) annotationSize(f File, begin int64) (size int64, ok bool) {
	c := &l.annotations
	c.mu.Lock()
	defer c.mu.Unlock()
	if size, ok = c.sizes[section{f, begin}]; ok || begin >= f.Size {
		return size, true
	}
	file, err := os.Open(filepath.Join(l.dir, f.Name))
	if err != nil {
		return 0, false
	}
	defer file.Close()
	if size, ok = countAnnotations(io.NewSectionReader(file, begin, f.Size-begin)); !ok {
		return 0, false
	}
	if c.sizes == nil || len(c.sizes) >= maxCounts {
		c.sizes = map[section]int64{}
	}
	c.sizes[section{f, begin}] = size
	return size, true
}

// countAnnotations is annotationSize for a stream, whose last command may be cut off.
func countAnnotations(commands io.Reader) (size int64, ok bool) {
	r := bufio.NewReaderSize(commands, 64<<10)
	for {
		line, err := r.ReadSlice('\n')
		switch {
		case err != nil:
		case line[0] == '#':
			size += int64(len(line))
		case line[0] == '$': // an argument, which can contain anything
			var length int
			if length, err = strconv.Atoi(strings.TrimSpace(string(line[1:]))); err == nil {
				_, err = r.Discard(length + len("\r\n"))
			}
		case line[0] != '*':
			return 0, false
		}
		if err != nil {
			return size, err == io.EOF
		}
	}
}
