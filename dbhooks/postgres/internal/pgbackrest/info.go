package pgbackrest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"ferryman/model"
)

// readTimeout, in seconds, limits how long a command that only reads waits for the storage.
const readTimeout = "--io-timeout=15"

// Stanza is the output of pgbackrest info.
type Stanza struct {
	Status struct {
		Code    int    `json:"code"`
		Message string `json:"message"`
	} `json:"status"`
	// Databases has one element for each major upgrade, oldest first. It is empty if the stanza
	// does not exist.
	Databases []Database `json:"db"`
	// Backups are ordered from the oldest to the newest.
	Backups []Backup `json:"backup"`
}

// Database is one database system of a stanza.
type Database struct {
	ID       int    `json:"id"`
	SystemID uint64 `json:"system-id"`
	Version  string `json:"version"`
}

// System returns the system identifier as PostgreSQL prints it.
func (d Database) System() string { return strconv.FormatUint(d.SystemID, 10) }

// Major returns the major version, or 0 for a version before 10.
func (d Database) Major() int {
	n, _ := strconv.Atoi(d.Version)
	return n
}

// Backup is a complete backup.
type Backup struct {
	Label    string `json:"label"`
	Type     string `json:"type"` // full, diff or incr
	Database struct {
		ID int `json:"id"`
	} `json:"database"`
	Timestamp struct{ Start, Stop int64 }  `json:"timestamp"` // seconds since the Unix epoch
	LSN       struct{ Start, Stop string } `json:"lsn"`
	// Archive names the first and the last WAL segment that the backup needs.
	Archive struct{ Start, Stop string } `json:"archive"`
	Info    struct {
		Size       model.Bytes `json:"size"`
		Repository struct {
			Delta model.Bytes `json:"delta"`
		} `json:"repository"`
	} `json:"info"`
	// Tablespaces are listed only by Tool.Describe.
	Tablespaces []Tablespace      `json:"tablespace"`
	Annotations map[string]string `json:"annotation"`
	// Standby is set for the backup of a StandbyCopy.
	Standby *StandbyCopy `json:"-"`
}

// Tablespace is a tablespace as it was at the time of a backup.
type Tablespace struct {
	OID         json.Number `json:"oid"`
	Name        string      `json:"name"`
	Destination string      `json:"destination"`
}

// Info describes the stanza. It fails if the repository cannot be read.
func (t *Tool) Info(ctx context.Context) (Stanza, error) { return t.info(ctx) }

// Describe returns a backup with the details from its manifest.
func (t *Tool) Describe(ctx context.Context, label string) (Backup, error) {
	s, err := t.info(ctx, "--set="+label)
	if err != nil {
		return Backup{}, err
	}
	for _, b := range s.Backups {
		if b.Label == label {
			return b, nil
		}
	}
	return Backup{}, fmt.Errorf("%w: the repository has no backup %s", model.ErrInvalid, label)
}

func (t *Tool) info(ctx context.Context, args ...string) (Stanza, error) {
	var out bytes.Buffer
	if err := t.run(ctx, &out, "info", append(args, "--output=json", readTimeout)...); err != nil {
		return Stanza{}, err
	}
	return parseInfo(out.Bytes(), t.Repository.Repository)
}

// parseInfo also reports the failures for which pgbackrest info exits with status 0.
func parseInfo(output []byte, r model.Repository) (Stanza, error) {
	var all []struct {
		Stanza
		Repositories []Stanza `json:"repo"` // only for their Status
	}
	// With a wrong key, a message quotes random bytes without escaping them.
	output = bytes.Map(func(r rune) rune { return max(r, ' ') }, output)
	if err := json.Unmarshal(output, &all); err != nil || len(all) != 1 {
		return Stanza{}, fmt.Errorf("cannot decode the output of pgbackrest info (%d stanzas): %v", len(all), err)
	}
	status := all[0].Status
	if len(all[0].Repositories) == 1 {
		status = all[0].Repositories[0].Status
	}
	const ok, noStanza, noBackup, noStanzaData, badPages = 0, 1, 2, 3, 6
	switch status.Code {
	case ok, noStanza, noBackup, noStanzaData, badPages:
		for i := range all[0].Backups {
			if err := all[0].Backups[i].readAnnotation(); err != nil {
				return Stanza{}, err
			}
		}
		return all[0].Stanza, nil
	}
	if text := status.Message; strings.Contains(text, "CryptoError") || strings.Contains(text, "FormatError") {
		// pgBackRest's message can quote what it decrypted.
		return Stanza{}, fmt.Errorf("%w: cannot decrypt repository %s; on every node, use the same "+
			"encryption key and `unencrypted` setting as when the repository was created", model.ErrInvalid, r)
	}
	return Stanza{}, fmt.Errorf("cannot read repository %s: %s", r, Summarize(status.Message))
}
