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

// timelinesName is a file in the data directory: what it says is true of the data, and so a copy
// has it too.
const timelinesName = "ferryman-timelines.json"

// branches are the timelines before one, as the instance itself has noted them. A copy may lack
// that; then it compares on its own timeline alone.
func branches(data string, timeline uint32) []branch {
	text, err := os.ReadFile(filepath.Join(data, "pg_wal", fmt.Sprintf("%08X.history", timeline)))
	if err != nil {
		return nil
	}
	return parseBranches(string(text))
}

func parseNames(raw []byte) names {
	var said map[string]string
	if json.Unmarshal(raw, &said) != nil { // one that is not whole is written anew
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

// nameTimelines returns the names of the timelines that led to this one. A new one gets its name as
// soon as somebody looks, while the log of its beginning is there.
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
	_ = all.save(data) // where there is no room, the next look does it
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

// learn takes over the names that a source has, and this instance has not.
func (n names) learn(data string, source names) error {
	all := maps.Clone(source)
	maps.Copy(all, n)
	if maps.Equal(all, n) {
		return nil
	}
	return all.save(data)
}
