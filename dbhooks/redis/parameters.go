package redis

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/model"
)

// multiArgument lists the directives that take several arguments. A parameter gives them as one
// string, as CONFIG SET does.
var multiArgument = []string{
	"bind", "client-output-buffer-limit", "latency-tracking-info-percentiles", "oom-score-adj-values", "save",
	"shutdown-on-sigint", "shutdown-on-sigterm",
}

// parameter converts a parameter of the desired state to a directive. Quotes mean the same as in
// redis.conf.
func parameter(name, value string) directive {
	d := directive{name: strings.ToLower(name), args: []string{value}}
	words, err := splitArgs(value)
	if err != nil {
		words = strings.Fields(value)
	}
	switch {
	case len(words) > 0 && slices.Contains(multiArgument, d.name), len(words) == 1 && strings.ContainsRune(`"'`, rune(value[0])):
		d.args = words
	case slices.Contains(multiArgument, d.name):
		d.args = []string{""}
	}
	return d
}

// value returns the arguments in the form that CONFIG SET takes.
func (d directive) value() string { return strings.Join(d.args, " ") }

// ownFile lists host-specific directives that Redis reads only from a file. They cannot be
// parameters.
var ownFile = []string{"include", "loadmodule", "rename-command", "user"}

// refusedParameters returns a message for each parameter that is invalid on any server.
func refusedParameters(parameters map[string]string) []string {
	var wrong []string
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		d := parameter(name, parameters[name])
		r, ours := rules[canonicalName(d.name)]
		switch {
		case ours && !r.wish && !(r.allowed && strings.EqualFold(d.value(), r.harmless)):
			wrong = append(wrong, fmt.Sprintf("parameter %s is managed by Ferryman: %s", name, r.why))
		case slices.Contains(ownFile, d.name):
			wrong = append(wrong, fmt.Sprintf("parameter %s is host-specific; put it in a redis.conf and "+
				"set database.config_file in agent.yaml", name))
		case strings.ContainsAny(parameters[name], "\n\r\x00"):
			wrong = append(wrong, fmt.Sprintf("parameter %s: the value must be a single line", name))
		}
	}
	return wrong
}

// rejectedLines returns a message for each line of the host's file that prevents a start.
func rejectedLines(changes []Change) []string {
	var wrong []string
	for _, c := range changes {
		if c.Refused {
			wrong = append(wrong, c.String())
		}
	}
	return wrong
}

// check returns the problems of the configuration that parameters would produce. It applies the
// rules and then, if program is known, tests the configuration with it.
func (e *Engine) check(ctx context.Context, program string, parameters map[string]string) ([]string, error) {
	if wrong := refusedParameters(parameters); len(wrong) > 0 {
		return wrong, nil
	}
	lines, changes, err := e.configuration(parameters)
	if errors.Is(err, model.ErrInvalid) {
		return []string{err.Error()}, nil
	}
	if err != nil {
		return nil, err
	}
	if wrong := rejectedLines(changes); len(wrong) > 0 {
		return wrong, nil
	}
	if wrong := rejectedLines(e.unsafeLines(withAbsolutePaths(lines, e.cfg.Dir))); len(wrong) > 0 {
		return wrong, nil
	}
	if wrong := e.checkTLSPort(parameters); wrong != "" {
		return []string{wrong}, nil
	}
	if program == "" {
		return nil, nil
	}
	wrong, err := e.trial(ctx, program, lines, e.whyLoginFails)
	switch {
	case errors.Is(err, errTrial): // the real start will show any problem
		return nil, nil
	case err != nil || wrong == "":
		return nil, err
	}
	return []string{wrong}, nil
}

// whyLoginFails returns why the agent cannot log in, or "".
func (e *Engine) whyLoginFails(ctx context.Context, c *client) (string, error) {
	if err := c.Info(ctx).Err(); err != nil {
		return "the agent cannot log in: " + err.Error(), nil
	}
	return "", nil
}

// configure applies the parameters. Omitted ones revert to their defaults at the next restart. A
// stopped server gets them at its next start.
func (e *Engine) configure(ctx context.Context, args model.Args) (model.Result, error) {
	var result model.Result
	old, err := e.parameters()
	if err != nil {
		return result, err
	}
	program, _ := e.program(args.Home) // a missing program is reported at the start
	db, err := e.session(ctx)
	running := err == nil
	if running {
		defer db.client.Close()
		in, err := queryInfo(ctx, db.client)
		if err != nil {
			return result, err
		}
		program = in["executable"]
	} else if !isNotListening(err) {
		return result, err
	} else if maps.Equal(old, args.Parameters) && e.isConfigCurrent(args.Parameters) {
		return result, nil // already checked; do not delay the restart of a crashed primary
	}
	wrong, err := e.check(ctx, program, args.Parameters)
	if err != nil {
		return result, err
	}
	if len(wrong) > 0 {
		return result, fmt.Errorf("%w: %s", model.ErrInvalid, strings.Join(wrong, "; "))
	}
	if running {
		if result.RestartNeeded, err = db.apply(ctx, old, args.Parameters); err != nil {
			return result, err
		}
	}
	raw, err := json.Marshal(args.Parameters)
	if err != nil {
		return result, err
	}
	if err := os.MkdirAll(e.cfg.Dir, 0o700); err != nil {
		return result, err
	}
	if err := keepFile(filepath.Join(e.cfg.Dir, parametersName), raw); err != nil {
		return result, err
	}
	return result, e.writeConfig(args.Parameters)
}

// isConfigCurrent reports whether the configuration file already matches the parameters.
func (e *Engine) isConfigCurrent(parameters map[string]string) bool {
	want, err := e.configFile(parameters)
	if err != nil {
		return false
	}
	now, err := os.ReadFile(filepath.Join(e.cfg.Dir, configName))
	return err == nil && bytes.Equal(now, want)
}

// apply sets the parameters that can change at run time and reports whether a restart is needed.
func (e *server) apply(ctx context.Context, old, parameters map[string]string) (restart bool, err error) {
	for name := range old {
		if _, ok := parameters[name]; !ok {
			restart = true
		}
	}
	for name, value := range parameters {
		d := parameter(name, value)
		err := e.client.ConfigSet(ctx, d.name, d.value()).Err()
		switch {
		case err == nil:
		case strings.Contains(err.Error(), "immutable"):
			now, err := e.client.ConfigGet(ctx, d.name).Result()
			if err != nil {
				return restart, err
			}
			restart = restart || now[d.name] != d.value()
		default:
			return restart, fmt.Errorf("parameter %s: %w: %w", name, model.ErrInvalid, err)
		}
	}
	if _, ok := parameters["repl-timeout"]; ok {
		if fenced, err := e.refusesWrites(ctx); err != nil || fenced {
			return restart, err // allowWrites restores the pings
		}
		period, err := e.pings(ctx)
		if err != nil {
			return restart, err
		}
		return restart, e.client.ConfigSet(ctx, "repl-ping-replica-period", period).Err()
	}
	return restart, nil
}

// runsWith describes the first parameter that is not in effect, or returns "".
func (e *server) runsWith(ctx context.Context, program string, parameters map[string]string) (missing string, err error) {
	wanted := settingsOf(parameters)
	delete(wanted, "maxclients") // it also depends on the process's limits
	now, err := values(ctx, e.client, wanted)
	if err != nil {
		return "", err
	}
	all, err := e.differences(ctx, program, parameters, now)
	if len(all) == 0 {
		return "", err
	}
	return all[0], err
}

// settingsOf returns the parameters as CONFIG SET takes them, without appendonly, which is enabled
// only once there are data (see unsaved).
func settingsOf(parameters map[string]string) map[string]string {
	wanted := map[string]string{}
	for name, value := range parameters {
		if d := parameter(name, value); d.name != "appendonly" {
			wanted[d.name] = d.value()
		}
	}
	return wanted
}

// differences describes each of the server's values in now that differs from its parameter.
func (e *Engine) differences(ctx context.Context, program string, parameters, now map[string]string) ([]string, error) {
	given, wanted := settingsOf(parameters), settingsOf(parameters)
	describe := func() (all []string) {
		for _, name := range slices.Sorted(maps.Keys(now)) {
			switch {
			case now[name] == given[name], now[name] == wanted[name]:
			case slices.Contains(secretDirectives, name):
				all = append(all, "the server is not running with the configured value of parameter "+name)
			default:
				all = append(all, fmt.Sprintf("running with %s %q, expected %q", name, now[name], given[name]))
			}
		}
		return all
	}
	if len(describe()) == 0 {
		return nil, nil
	}
	// The values may differ only in notation (2gb is 2147483648). Let a temporary server normalize
	// them.
	lines, _, err := e.configuration(parameters)
	if err != nil {
		return nil, err
	}
	wrong, err := e.trial(ctx, program, lines, func(ctx context.Context, c *client) (string, error) {
		meant, err := values(ctx, c, now)
		for name, value := range meant {
			// The trial has absolute paths, its own files and the agent's limits.
			if !slices.Contains(pathDirectives, name) && !slices.Contains(omittedInScratch, name) && name != "maxclients" {
				wanted[name] = value
			}
		}
		return "", err
	})
	if errors.Is(err, errTrial) || wrong != "" {
		return nil, nil
	}
	return describe(), err
}

// values returns the server's value for each key of settings.
func values(ctx context.Context, c *client, settings map[string]string) (map[string]string, error) {
	all := map[string]string{}
	for name := range settings {
		value, err := c.ConfigGet(ctx, name).Result()
		if err != nil {
			return nil, err
		}
		all[name] = value[name]
	}
	return all, nil
}
