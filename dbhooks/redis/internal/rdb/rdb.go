// Package rdb reads the header of an RDB file.
package rdb

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"

	"ferryman/model"
)

// ErrNoPlace is the error of ReadPlace for a server that never had a replica.
var ErrNoPlace = errors.New("the RDB file contains no replication ID")

// Unsuited matches messages about an RDB file that needs another version or configuration.
var Unsuited = regexp.MustCompile(`Can't handle RDB format version \d+|` +
	`(Data file was created with|The RDB file contains (AUX )?module data)[^\n]*`)

// ReadFileHeader is ReadHeader for the file at path.
func ReadFileHeader(path string) (map[string]string, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadHeader(bufio.NewReader(f))
}

// The RDB header format. See https://rdb.fnordig.de/file_format.html and rdbSaveInfoAuxFields in
// Redis's rdb.c.
const (
	signatureLength = 9
	opcodeAux       = 250
	OpcodeEnd       = 255
	maxAuxField     = 1 << 10
)

// signature matches the beginning of an RDB file. Valkey has its own from version 9.
var signature = regexp.MustCompile(`^(REDIS|VALKEY)[0-9]+$`)

// ReadPlace reads the replication ID and offset from a snapshot's header.
func ReadPlace(r *bufio.Reader) (model.Place, error) {
	header, err := ReadHeader(r)
	if err != nil {
		return model.Place{}, err
	}
	history, position := header["repl-id"], header["repl-offset"]
	if history == "" || position == "" {
		return model.Place{}, ErrNoPlace
	}
	n, err := strconv.ParseUint(position, 10, 64)
	if err != nil {
		return model.Place{}, fmt.Errorf("invalid replication offset in the RDB file: %w", err)
	}
	return model.Place{History: history, Position: n}, nil
}

// ReadHeader reads the pairs of strings before the first key.
func ReadHeader(r *bufio.Reader) (map[string]string, error) {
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
