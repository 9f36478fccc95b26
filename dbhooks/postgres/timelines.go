package postgres

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"

	"ferryman/internal/atomicfile"
)

// timelinesName is the file with the timelines' names. It describes the data, so it is in the data
// directory, where base backups include it.
const timelinesName = "ferryman-timelines.json"

// branches returns the ancestors of a timeline from its local history file. A clone may lack that
// file; its position is then comparable only on its own timeline.
func branches(data string, timeline uint32) []branch {
	text, err := os.ReadFile(filepath.Join(data, "pg_wal", fmt.Sprintf("%08X.history", timeline)))
	if err != nil {
		return nil
	}
	return parseBranches(string(text))
}

func parseNames(raw []byte) names {
	var said map[string]string
	if json.Unmarshal(raw, &said) != nil { // a corrupt file gets rewritten
		return names{}
	}
	all := names{}
	for number, name := range said {
		if n, err := strconv.ParseUint(number, 10, 32); err == nil {
			all[uint32(n)] = name
		}
	}
	return all
}

// nameTimelines returns the names of a timeline and its ancestors. It names a new timeline on the
// first call, while that timeline's first WAL records still exist.
func nameTimelines(data string, timeline uint32) names {
	path := filepath.Join(data, timelinesName)
	raw, _ := os.ReadFile(path)
	all := parseNames(raw)
	if _, ok := all[timeline]; ok || timeline <= 1 {
		return all
	}
	before := branches(data, timeline)
	if len(before) == 0 {
		return all
	}
	l, err := openWAL(filepath.Join(data, "pg_wal"))
	if err != nil {
		return all
	}
	defer l.Close()
	name, err := l.begins(timeline, before[len(before)-1].end)
	if err != nil {
		return all
	}
	all[timeline] = name
	_ = all.save(data) // if the disk is full, the next call retries
	return all
}

func (n names) save(data string) error {
	if there, err := hasData(data); err != nil || !there { // a wiped directory must stay empty
		return err
	}
	raw, err := json.Marshal(map[uint32]string(n))
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(data, timelinesName), raw, 0o600)
}

// learn saves the timeline names that the source has and n lacks.
func (n names) learn(data string, source names) error {
	all := maps.Clone(source)
	maps.Copy(all, n)
	if maps.Equal(all, n) {
		return nil
	}
	return all.save(data)
}
