package render

import (
	"strings"
	"unicode"
)

// Printable replaces the characters that a terminal would obey instead of showing them. Reports
// quote database logs and come from other hosts, so they must not be able to alter the screen.
// Line feeds are kept.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || !IsControl(r):
			return r
		case unicode.IsSpace(r):
			return ' '
		}
		return unicode.ReplacementChar
	}, text)
}

// PrintableLine is like Printable, but also replaces line feeds.
func PrintableLine(text string) string { return Printable(strings.ReplaceAll(text, "\n", " ")) }

// IsControl reports whether r controls a terminal, or the direction of the text that follows it.
func IsControl(r rune) bool {
	return unicode.IsControl(r) || r > unicode.MaxLatin1 && unicode.Is(unicode.Bidi_Control, r)
}
