package redis

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// trialTime is the timeout of a trial. An empty server starts within milliseconds.
const trialTime = 20 * time.Second

// oldestRelease is the oldest supported Redis release.
const oldestRelease = "7.0"

// errTrial means that the trial could not run, which says nothing about the configuration.
var errTrial = errors.New("could not test the configuration with a temporary server")

// trial tests a configuration on a temporary, empty server that only this process can reach. If the
// server rejects the configuration, wrong gives the reason. Otherwise trial returns the result of
// ask.
func (e *Engine) trial(ctx context.Context, program string, lines []directive,
	ask func(context.Context, *client) (wrong string, err error)) (wrong string, err error) {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()
	s, err := e.startScratch(ctx, program, lines, "")
	if err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	defer s.stop()
	c, err := s.connect(ctx, e.cfg)
	if errors.Is(err, errScratchExited) {
		if wrong := exitReason(s.lines, s.output.String()); wrong != "" {
			return wrong, nil
		}
		return "", fmt.Errorf("%w: %s exited immediately", errTrial, program) // a bad release; quarantined once a node tries it
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	defer c.Close()
	return ask(ctx, c)
}

// quotedRule matches the server's quotation of an invalid ACL rule, which may be a password.
var quotedRule = regexp.MustCompile(`(Error in user declaration) '.*':`)

// exitReason extracts from a server's output why it exited: the rejected directive, or else the
// last warning. It returns "" if the program never read its configuration.
func exitReason(lines []directive, said string) string {
	if _, after, ok := strings.Cut(said, "FATAL CONFIG FILE ERROR"); ok {
		// An old server rejects a generated line, which would mean nothing to the user.
		_, version, _ := strings.Cut(after, "(Redis ")
		if version, _, ok := strings.Cut(version, ")"); ok && isOlder(version, oldestRelease) {
			return fmt.Sprintf("Redis %s is too old; %s or newer is required", version, oldestRelease)
		}
		said := strings.Split(strings.TrimSpace(after), "\n")
		why := quotedRule.ReplaceAllString(strings.TrimSpace(said[len(said)-1]), "$1:")
		_, number, _ := strings.Cut(after, "at line ")
		number, _, _ = strings.Cut(number, "\n")
		if n, err := strconv.Atoi(strings.TrimSpace(number)); err == nil && n >= 2 && n <= len(lines)+1 {
			return lines[n-2].where() + ": " + why
		}
		return why
	}
	if _, after, ok := strings.Cut(said, "Unresolved Configuration(s) Detected"); ok { // Redis 8 defers unknown names to modules
		_, after, _ = strings.Cut(after, ">>> '")
		for _, d := range lines {
			if strings.HasPrefix(strings.ToLower(after), d.name+" ") {
				return d.where() + ": Bad directive: unknown to the server and its modules"
			}
		}
	}
	why := ""
	for line := range strings.Lines(said) {
		line, _, _ = strings.Cut(line, "WARNING: ACL errors detected") // follows the errors on their line
		if _, warning, ok := strings.Cut(line, " # "); ok && !strings.Contains(warning, "WARNING") &&
			!strings.Contains(warning, "Check logs") {
			why = strings.TrimSpace(warning)
		}
	}
	return why
}
