// Package text decodes text files from any common editor, and explains encoding and YAML syntax
// errors in plain terms.
package text

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Error describes why a text cannot be read.
type Error struct {
	Line   int // 1-based; 0 if unknown
	Reason string
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.Reason
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Reason)
}

// Decode returns raw as UTF-8 without a byte-order mark. It detects UTF-16, which Windows calls
// "Unicode", even without a mark, by assuming that the first character is ASCII.
func Decode(raw []byte) ([]byte, error) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(raw, []byte{0xff, 0xfe}) || len(raw) > 1 && raw[0] != 0 && raw[1] == 0:
		order = binary.LittleEndian
	case bytes.HasPrefix(raw, []byte{0xfe, 0xff}) || len(raw) > 1 && raw[0] == 0 && raw[1] != 0:
		order = binary.BigEndian
	}
	if order != nil {
		if len(raw)%2 != 0 {
			return nil, &Error{Reason: "the file is truncated UTF-16 text; save it again, preferably as UTF-8"}
		}
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		raw = []byte(string(utf16.Decode(units)))
	}
	raw = bytes.TrimPrefix(raw, []byte("\ufeff"))
	for i := 0; i < len(raw); {
		r, size := utf8.DecodeRune(raw[i:])
		if r == utf8.RuneError && size == 1 {
			return nil, &Error{Line: 1 + bytes.Count(raw[:i], []byte("\n")), Reason: fmt.Sprintf("the "+
				"file is not UTF-8 text: it contains the byte 0x%02x; save the file as UTF-8", raw[i])}
		}
		i += size
	}
	return raw, nil
}

// odd lists characters that resemble YAML syntax. Word processors, chat programs and web pages
// introduce them.
var odd = map[rune]string{
	'\u00a0': "a no-break space", '\u202f': "a narrow no-break space", '\u2007': "a figure space", '\u3000': "an ideographic space",
	'\u200b': "a zero-width space", '\ufeff': "a byte-order mark",
	'“': "a typographic quotation mark", '”': "a typographic quotation mark", '„': "a typographic quotation mark",
	'‘': "a typographic quotation mark", '’': "a typographic quotation mark", '：': "a full-width colon",
}

// Odd describes the first look-alike character in s, as in "a no-break space (U+00A0)". It returns
// "" if there is none.
func Odd(s string) string {
	for _, r := range s {
		if name, ok := odd[r]; ok {
			return fmt.Sprintf("%s (%U)", name, r)
		}
	}
	return ""
}

var (
	yamlError = regexp.MustCompile(`(?s)^yaml: (?:line (\d+): )?(.*)$`)
	// harmless matches quoted strings and comments, where any character is allowed.
	harmless = regexp.MustCompile(`"[^"]*"|'[^']*'|(^|\s)#.*`)
	indented = regexp.MustCompile(`^ *\t`)
	reserved = regexp.MustCompile("(?:^|[\\s\\[{,])([`@%])")
)

// Syntax explains the YAML parser's error err for a text returned by Decode. The parser names no
// character, and omits the line number for the first line.
func Syntax(text []byte, err error) *Error {
	e := &Error{Reason: err.Error()}
	if m := yamlError.FindStringSubmatch(e.Reason); m != nil {
		e.Line, _ = strconv.Atoi(m[1])
		e.Reason = m[2]
	}
	lines := strings.Split(string(text), "\n")
	at := min(max(e.Line, 1), len(lines))
	if strings.Contains(e.Reason, "cannot start any token") || strings.Contains(e.Reason, "tab character") {
		for n := at; n <= min(at+1, len(lines)); n++ { // some errors count from 0
			line := harmless.ReplaceAllString(lines[n-1], "")
			if indented.MatchString(line) {
				return &Error{n, "this line is indented with a tab; YAML allows only spaces"}
			}
			if strings.HasPrefix(line, "```") {
				return &Error{n, "the line begins with ```, probably copied from Markdown; remove the line"}
			}
			if m := reserved.FindStringSubmatch(line); m != nil {
				return &Error{n, fmt.Sprintf("the character %s cannot begin a value; put the value in quotes", m[1])}
			}
		}
	}
	// The parser treats a look-alike character as part of a word and fails later.
	for n := min(at+1, len(lines)); n > 0; n-- {
		if what := Odd(harmless.ReplaceAllString(lines[n-1], "")); what != "" {
			return &Error{n, "the line contains " + what + ", which YAML treats as a letter; replace it " +
				"with the ASCII character"}
		}
	}
	return e
}

// Bool parses true, yes and on, or false, no and off, ignoring case.
func Bool(s string) (value, ok bool) {
	switch strings.ToLower(s) {
	case "true", "yes", "on":
		return true, true
	case "false", "no", "off":
		return false, true
	}
	return false, false
}
