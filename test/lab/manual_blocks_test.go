//go:build lab

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// This file reads the manual's commands, and checks or rewrites the outputs that it shows.

const outputFence = "```text output\n"

// shellBlock matches a block of commands, and the output that may follow it.
var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```(?:\n\n" + outputFence + "(.*?)```)?")

func guidePath(page string) string { return filepath.Join("..", "..", "docs", page) }

// findBlocks returns a page's text, and the offsets of shellBlock's matches in one of its sections.
func findBlocks(t *testing.T, page, section string) (text string, matches [][]int) {
	t.Helper()
	text = harness.ReadFile(t, guidePath(page))
	start := strings.Index(text, "\n## "+section+"\n")
	if start < 0 {
		t.Fatalf("docs/%s has no section %q", page, section)
	}
	body, _, _ := strings.Cut(text[start+1:], "\n## ")
	for _, m := range shellBlock.FindAllStringSubmatchIndex(text, -1) {
		if m[0] > start && m[0] <= start+len(body) {
			matches = append(matches, m)
		}
	}
	return text, matches
}

// guideBlocks returns the shell code blocks of a section of a page in docs.
func guideBlocks(t *testing.T, page, section string) (blocks []string) {
	t.Helper()
	text, matches := findBlocks(t, page, section)
	for _, m := range matches {
		blocks = append(blocks, text[m[2]:m[3]])
	}
	return blocks
}

// An example is a block of commands whose output the manual shows.
type example struct {
	page, section string
	index         int // among the section's shell blocks
	// excerpt is a pattern for the lines to show. Every run must print them, so it leaves out
	// progress that depends on timing.
	excerpt string
}

func (e example) commands(t *testing.T) string {
	t.Helper()
	return guideBlocks(t, e.page, e.section)[e.index]
}

// shown returns the page's text, and the offsets of the example's output in it.
func (e example) shown(t *testing.T) (text string, from, to int) {
	t.Helper()
	text, matches := findBlocks(t, e.page, e.section)
	m := matches[e.index]
	if m[4] < 0 {
		t.Fatalf("docs/%s, %q: block %d is not followed by %s", e.page, e.section, e.index, outputFence)
	}
	return text, m[4], m[5]
}

func updatesManual() bool { return os.Getenv("FERRYMAN_UPDATE_MANUAL") != "" }

// check fails the test if the output differs from the manual's. With FERRYMAN_UPDATE_MANUAL set,
// it first writes the output's excerpt to the page.
func (e example) check(t *testing.T, output string) {
	t.Helper()
	if updatesManual() {
		text, from, to := e.shown(t)
		text = text[:from] + selectLines(rewrite(output, placeholders), e.excerpt) + text[to:]
		if err := os.WriteFile(guidePath(e.page), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := e.compare(t, output); err != nil {
		t.Error(err)
	}
}

// compare returns an error if the manual shows a line that the output lacks. It ignores variable
// parts, the order of the lines, and where they are wrapped.
func (e example) compare(t *testing.T, output string) error {
	t.Helper()
	text, from, to := e.shown(t)
	if from == to {
		return fmt.Errorf("docs/%s, %q shows no output; no line matched %q", e.page, e.section, e.excerpt)
	}
	masked := rewrite(rewrite(output, placeholders), variableParts)
	for line := range strings.Lines(text[from:to]) {
		if !strings.Contains(masked, strings.TrimSpace(rewrite(line, variableParts))) {
			return fmt.Errorf("docs/%s, %q shows the line %q, which the output lacks; if that is intended, run this test "+
				"with FERRYMAN_UPDATE_MANUAL=1:\n%s", e.page, e.section, line, output)
		}
	}
	return nil
}

// selectLines returns the lines that match a pattern, each once, with an empty line before a table.
func selectLines(output, pattern string) string {
	wanted := regexp.MustCompile(pattern)
	var lines []string
	for line := range strings.Lines(output) {
		if line = strings.TrimRight(line, " \n") + "\n"; line == "\n" || !wanted.MatchString(line[:len(line)-1]) || slices.Contains(lines, line) {
			continue
		}
		if len(lines) > 0 && tableHeading.MatchString(line) {
			lines = append(lines, "\n")
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "")
}

var tableHeading = regexp.MustCompile(`^[A-Z]+  +[A-Z]+ `)

type substitution struct {
	pattern *regexp.Regexp
	with    string
}

func rewrite(text string, all []substitution) string {
	for _, s := range all {
		text = s.pattern.ReplaceAllString(text, s.with)
	}
	return text
}

// placeholders replace what the manual must not show: secrets, the lab's build version, and the
// timeouts that make a URL too long.
var placeholders = []substitution{
	{regexp.MustCompile(`(://\w+:)\w+@`), "$1…@"},
	{regexp.MustCompile(`\b(fm1\.\w{4})\S+`), "$1…"},
	{regexp.MustCompile(`connect_timeout=\S+&sslmode=`), "…&sslmode="},
	{regexp.MustCompile(`\b0\.1\.1\b`), "0.7.0"},
}

// variableParts mask what differs between two runs.
var variableParts = []substitution{
	{regexp.MustCompile(`\bfm1\.\w*`), "fm1."},           // a join token
	{regexp.MustCompile(`\b[0-9A-F]+/[0-9A-F]+\b`), "0"}, // an LSN
	{regexp.MustCompile(`\d+(\.\d+)?( ?([KMG]i)?B\b|(ms|[dhms])(\d+(\.\d+)?[hms])*\b)?`), "0"},
	{regexp.MustCompile(`\b(leader|voter)\b`), "voter"},
	{regexp.MustCompile(`\s+`), " "},
}
