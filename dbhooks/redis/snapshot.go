package redis

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"
)

// place is a replication ID and an offset.
type place struct {
	History  string `json:"history"`
	Position uint64 `json:"position"`
}

var errNoPlace = errors.New("the RDB file contains no replication ID")

// snapshot returns the replication ID and offset in the RDB file. They are missing if the server
// never had a replica.
func (e *Engine) snapshot() (place, error) {
	f, err := os.Open(filepath.Join(e.cfg.Dir, snapshotName))
	if err != nil {
		return place{}, err
	}
	defer f.Close()
	return readSnapshot(bufio.NewReader(f))
}

// snapshotTime returns the RDB file's ctime field, in whole seconds. Unlike the modification time,
// it survives copying the file.
func (e *Engine) snapshotTime() (time.Time, error) {
	header, err := readFileHeader(filepath.Join(e.cfg.Dir, snapshotName))
	if err != nil {
		return time.Time{}, err
	}
	at, err := strconv.ParseInt(header["ctime"], 10, 64)
	if err != nil {
		return time.Time{}, errors.New("the RDB header has no valid creation time")
	}
	return time.Unix(at, 0), nil
}

func readFileHeader(path string) (map[string]string, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readHeader(bufio.NewReader(f))
}

// savedNothing reports whether the only data file is an empty snapshot, as left by a server that
// was stopped before any write.
func (e *Engine) savedNothing() bool {
	if log, err := e.readAOF(); err != nil || len(log) > 0 {
		return false
	}
	f, err := os.Open(filepath.Join(e.cfg.Dir, snapshotName))
	if err != nil {
		return false
	}
	defer f.Close()
	r := bufio.NewReader(f)
	if _, err := readHeader(r); err != nil || r.UnreadByte() != nil {
		return false
	}
	next, err := r.ReadByte()
	return err == nil && next == opcodeEnd
}

// The RDB header format. See https://rdb.fnordig.de/file_format.html and rdbSaveInfoAuxFields in
// Redis's rdb.c.
const (
	signatureLength = 9
	opcodeAux       = 250
	opcodeEnd       = 255
	maxAuxField     = 1 << 10
)

// signature matches the beginning of an RDB file. Valkey has its own from version 9.
var signature = regexp.MustCompile(`^(REDIS|VALKEY)[0-9]+$`)

// readSnapshot reads a place from a snapshot's header.
func readSnapshot(r *bufio.Reader) (place, error) {
	header, err := readHeader(r)
	if err != nil {
		return place{}, err
	}
	history, position := header["repl-id"], header["repl-offset"]
	if history == "" || position == "" {
		return place{}, errNoPlace
	}
	n, err := strconv.ParseUint(position, 10, 64)
	if err != nil {
		return place{}, fmt.Errorf("invalid replication offset in the RDB file: %w", err)
	}
	return place{history, n}, nil
}

// readHeader reads the pairs of strings before the first key.
func readHeader(r *bufio.Reader) (map[string]string, error) {
	magic := make([]byte, signatureLength)
	if _, err := io.ReadFull(r, magic); err != nil {
		return nil, fmt.Errorf("cannot read the RDB signature: %w", err)
	}
	if !signature.Match(magic) {
		return nil, fmt.Errorf("unknown RDB format: the file begins with %q", magic)
	}
	header := map[string]string{}
	for {
		opcode, err := r.ReadByte()
		if err != nil {
			return nil, err
		}
		if opcode != opcodeAux {
			return header, nil
		}
		name, err := readString(r)
		if err != nil {
			return nil, err
		}
		if header[name], err = readString(r); err != nil {
			return nil, err
		}
	}
}

// readString reads a string, which may be encoded as an integer. It returns "" for a compressed
// string; the fields of interest are never compressed.
func readString(r *bufio.Reader) (string, error) {
	length, kind, err := readLength(r)
	if err != nil || kind == literal {
		return readText(r, length, err)
	}
	var n int64
	switch kind {
	case 0:
		var v int8
		err, n = binary.Read(r, binary.LittleEndian, &v), int64(v)
	case 1:
		var v int16
		err, n = binary.Read(r, binary.LittleEndian, &v), int64(v)
	case 2:
		var v int32
		err, n = binary.Read(r, binary.LittleEndian, &v), int64(v)
	case 3:
		packed, a, err1 := readLength(r)
		_, b, err2 := readLength(r)
		if err := errors.Join(err1, err2); err != nil || a != literal || b != literal {
			return "", errors.Join(errors.New("a compressed string in the RDB file has no length"), err)
		}
		_, err := readText(r, packed, nil)
		return "", err
	default:
		err = fmt.Errorf("unknown string encoding %d in the RDB file", kind)
	}
	return strconv.FormatInt(n, 10), err
}

func readText(r *bufio.Reader, length uint32, err error) (string, error) {
	if err == nil && length > maxAuxField {
		err = fmt.Errorf("a string of %d bytes in the RDB header is too long", length)
	}
	if err != nil {
		return "", err
	}
	b := make([]byte, length)
	_, err = io.ReadFull(r, b)
	return string(b), err
}

// literal is the kind of a string without special encoding.
const literal = -1

// readLength reads a string's length or its special encoding.
func readLength(r *bufio.Reader) (length uint32, kind int, err error) {
	first, err := r.ReadByte()
	if err != nil {
		return 0, literal, err
	}
	switch first >> 6 {
	case 0:
		return uint32(first & 0x3f), literal, nil
	case 1:
		next, err := r.ReadByte()
		return uint32(first&0x3f)<<8 | uint32(next), literal, err
	case 2:
		if first != 0x80 {
			return 0, literal, errors.New("64-bit string lengths in the RDB header are not supported")
		}
		err := binary.Read(r, binary.BigEndian, &length)
		return length, literal, err
	}
	return 0, int(first & 0x3f), nil
}
