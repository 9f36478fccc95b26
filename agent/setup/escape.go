package setup

import (
	"regexp"
	"strings"
)

// escape quotes the characters that systemd would interpret in a word of a unit file.
var escape = strings.NewReplacer("%", "%%", `\`, `\\`, " ", `\x20`, `"`, `\x22`, "'", `\x27`,
	"\t", `\x09`, "\n", `\x0a`, "\r", `\x0d`).Replace

// escapeListed is escape for settings that list paths. There, a backslash only protects the next
// character, so a line break cannot be written, but must still not end the line. A colon would
// begin the destination of a bind mount.
var escapeListed = strings.NewReplacer("%", "%%", `\`, `\\`, " ", `\ `, `"`, `\"`, "'", `\'`, ":", `\:`,
	"\t", "\\\t", "\n", `\x0a`, "\r", `\x0d`).Replace

// commandLine is escape for the arguments of a command, in which systemd also expands variables.
func commandLine(args ...string) string {
	var words []string
	for _, arg := range args {
		words = append(words, strings.ReplaceAll(escape(arg), "$", "$$"))
	}
	return strings.Join(words, " ")
}

// unescapeArgument undoes commandLine for one argument.
var unescapeArgument = strings.NewReplacer("%%", "%", `\\`, `\`, `\x20`, " ", `\x22`, `"`, `\x27`, "'",
	`\x09`, "\t", `\x0a`, "\n", `\x0d`, "\r", "$$", "$").Replace

// escapePerlPattern quotes text for Perl's qr(), in which @ would begin the name of an array.
func escapePerlPattern(text string) string {
	return strings.ReplaceAll(regexp.QuoteMeta(text), "@", `\@`)
}
