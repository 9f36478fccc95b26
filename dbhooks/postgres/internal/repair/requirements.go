package repair

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/model"
)

// Requirements describes what a host must provide for a copy of a database.
type Requirements struct {
	Major       string   `json:"major"`
	Locales     []string `json:"locales"`
	Tablespaces []struct {
		OID      string      `json:"oid"`
		Location string      `json:"location"` // not absolute if inside the data directory
		Size     model.Bytes `json:"size"`
		Lost     bool        `json:"lost"` // its directory is missing or empty
	} `json:"tablespaces"`
}

// RequirementsQuery returns the Requirements of a server's database as JSON.
const RequirementsQuery = `select json_build_object(
	'major', (current_setting('server_version_num')::int / 10000)::text,
	'locales', (select json_agg(l) from (
		select datcollate::text collate "C" l from pg_database
		union select datctype::text from pg_database
		union select setting from pg_settings where starts_with(name, 'lc_')
			and starts_with(sourcefile, current_setting('data_directory') || '/')) t),
	'tablespaces', (select json_agg(json_build_object('oid', oid::text,
		'location', pg_tablespace_location(oid), 'size', coalesce(size, 0), 'lost', size is null))
		from pg_tablespace, pg_tablespace_size(oid) size))`

func (n Requirements) size() (all model.Bytes) {
	for _, t := range n.Tablespaces {
		all += t.Size
	}
	return all
}

// PlaceCopy returns the volumes for a copy. It fails if this host lacks something that the copy
// needs, rather than after hours of copying. If that is only room, it also returns the volumes.
func (m *Manager) PlaceCopy(ctx context.Context, n Requirements, data string, related bool) (datadir.Volumes, error) {
	if major := m.data.Major(); major != "" && major != n.Major {
		return nil, fmt.Errorf("the primary runs PostgreSQL %s, but this host uses version %s; install "+
			"version %[1]s, set database.program to it, and move the contents of %[3]s elsewhere", n.Major, major, data)
	}
	if err := m.programs.CheckLocales(ctx, n.Locales...); err != nil {
		return nil, err
	}
	old, givenUp, err := m.data.KnownVolumes(data)
	if err != nil {
		return nil, err
	}
	here := old.WithoutTablespaces()
	sizes := map[string]model.Bytes{here[len(here)-1].Dir: datadir.MinCloneWAL}
	for _, t := range n.Tablespaces {
		if t.Lost {
			return nil, fmt.Errorf("the source's tablespace in %s has lost its files; mount its disk there, "+
				"switch over to an intact node, or drop the tablespace", t.Location)
		}
		v := datadir.Volume{Link: filepath.Join(datadir.TablespaceLinks, t.OID), Dir: data}
		if filepath.IsAbs(t.Location) {
			if v.Dir = old.DirOf(v.Link); v.Dir == "" || !related && !givenUp {
				v.Dir = m.data.TablespaceDir(t.Location, n.Major, old)
			}
			here = append(here, v)
		}
		sizes[v.Dir] += t.Size
	}
	if err := m.data.UseVolumes(slices.Concat(old, here)); err != nil {
		return nil, err
	}
	return here, datadir.CheckFreeSpace(sizes)
}
