package exec

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Engine is a dbhooks.Engine that delegates to an external program.
type Engine struct {
	cfg    dbhooks.Config
	hook   string
	traits model.Traits
	// backups reports that the program implements the operations in snapshot.go.
	backups bool
}

// New returns an engine for the program at the path hook, after querying its traits.
func New(ctx context.Context, cfg dbhooks.Config, hook string) (*Engine, error) {
	e := &Engine{cfg: cfg, hook: hook}
	var traits struct {
		model.Traits
		Snapshots bool `json:"snapshots"`
	}
	if err := e.call(ctx, "traits", model.Args{}, nil, &traits); err != nil {
		return nil, fmt.Errorf("engine exec: %w", err)
	}
	e.traits, e.backups = traits.Traits, traits.Snapshots
	for _, op := range e.traits.Ops {
		if !op.ByEngine() {
			return nil, fmt.Errorf("engine exec: program %s declares invalid capabilities (traits): %w: "+
				"%q is not an engine operation", hook, model.ErrInvalid, op)
		}
	}
	if len(e.traits.Roles) > 0 {
		return nil, fmt.Errorf("engine exec: program %s declares invalid capabilities (traits): %w: "+
			"only built-in engines can have roles; declare tiers instead", hook, model.ErrInvalid)
	}
	if _, err := dbhooks.StopSignal(e.traits); err != nil {
		return nil, fmt.Errorf("engine exec: %s traits: %w", hook, err)
	}
	return e, nil
}

// Traits returns the traits that the program reported to New.
func (e *Engine) Traits() model.Traits {
	t := e.traits
	t.Tiers, t.Ops = slices.Clone(t.Tiers), slices.Clone(t.Ops)
	return t
}

// Status runs `status`. A timeout, or exit code 75 or 124, is reported as a hung server; any other
// failure is returned as an error.
func (e *Engine) Status(ctx context.Context) (model.Instance, error) {
	var in model.Instance
	err := e.call(ctx, "status", model.Args{}, nil, &in)
	if err != nil && (ctx.Err() != nil || errors.Is(err, model.ErrUnavailable)) {
		return model.Instance{Running: true, Reason: "not responding: " + err.Error()}, nil
	}
	return in, err
}

// Do runs the operation.
func (e *Engine) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	var result model.Result
	if !e.traits.Can(op) {
		return result, fmt.Errorf("%s: %s: %w", e.hook, op, model.ErrUnsupported)
	}
	return result, e.call(ctx, string(op), args, nil, &result)
}

// Command runs `command`.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	var c dbhooks.Command
	if err := e.call(ctx, "command", model.Args{}, []string{"FERRYMAN_HOME=" + home}, &c); err != nil {
		return c, err
	}
	if len(c.Exec) == 0 {
		return c, fmt.Errorf("%s command: %w: the \"exec\" field is empty", e.hook, ErrOutput)
	}
	return c, nil
}

func (e *Engine) call(ctx context.Context, op string, args model.Args, env []string, answer any) error {
	input, err := json.Marshal(args)
	if err != nil {
		return err
	}
	out, err := Run(ctx, e.hook, op, append(e.environment(args), env...), input)
	if err != nil || len(bytes.TrimSpace(out)) == 0 && op != "status" && op != "traits" {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(out))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(answer); errors.Is(err, io.EOF) {
		return fmt.Errorf("%s %s: %w: the program printed nothing", e.hook, op, ErrOutput)
	} else if err != nil {
		return fmt.Errorf("%s %s: %w: %w", e.hook, op, ErrOutput, err)
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("%s %s: %w: more than one JSON value", e.hook, op, ErrOutput)
	}
	return nil
}

func (e *Engine) environment(args model.Args) []string {
	env := []string{
		"FERRYMAN_ADDRESS=" + e.cfg.Address, "FERRYMAN_LISTEN=" + e.cfg.Bind(), "FERRYMAN_DIR=" + e.cfg.Dir,
		"FERRYMAN_PROGRAM=" + e.cfg.Program,
		"FERRYMAN_USERNAME=" + e.cfg.Username, "FERRYMAN_PASSWORD=" + e.cfg.CurrentPassword(),
	}
	for _, name := range slices.Sorted(maps.Keys(e.cfg.Extra)) {
		env = append(env, "FERRYMAN_EXTRA_"+strings.ToUpper(name)+"="+e.cfg.Extra[name])
	}
	given := func(name, value string) {
		if value != "" && value != "0" {
			env = append(env, name+"="+value)
		}
	}
	given("FERRYMAN_EPOCH", strconv.FormatUint(args.Epoch, 10))
	given("FERRYMAN_FROM", args.From)
	given("FERRYMAN_HISTORY", args.History)
	given("FERRYMAN_POSITION", strconv.FormatUint(args.Position, 10))
	given("FERRYMAN_VERSION", args.Version)
	given("FERRYMAN_HOME", args.Home)
	if args.Upkeep != nil {
		given("FERRYMAN_UPKEEP", args.Upkeep.ID)
	}
	if args.Force {
		given("FERRYMAN_FORCE", "true")
	}
	if args.Alone {
		given("FERRYMAN_ALONE", "true")
	}
	return env
}

var _ dbhooks.Engine = (*Engine)(nil)
