package guard_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/guard"
	"ferryman/dbhooks"
	"ferryman/dbhooks/demodb"
	"ferryman/internal/testing/testflag"
	"ferryman/model"
)

// TestMain lets the test binary act as a guard, a database, or an agent that only arms a guard.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "guard":
			os.Exit(exit(runGuard(os.Args[2:])))
		case "agent":
			os.Exit(exit(runAgent(os.Args[2])))
		case "demodb":
			os.Exit(demodb.Main(context.Background(), os.Args[2:], os.Stdout, os.Stderr))
		}
	}
	testflag.MinParallel(8)
	os.Exit(m.Run())
}

func exit(err error) int {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func runGuard(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	flags := flag.NewFlagSet("guard", flag.ExitOnError)
	path := flags.String("spec", "", "")
	standby := flags.Bool("standby", false, "")
	alone := flags.Bool("alone", false, "")
	version := flags.String("version", "1", "")
	hang := flags.Duration("hang", 0, "")
	slow := flags.Duration("slow", 0, "a start that takes its time")
	_ = flags.Parse(args)
	time.Sleep(*slow)
	spec, err := guard.ReadSpec(*path)
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return guard.Run(ctx, guard.Config{
		Spec: spec, Version: *version, Program: program, Args: []string{"guard", "--version", *version, "--hang", hang.String(), "--spec", *path},
		Hang: *hang, Standby: *standby, Alone: *alone,
		Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Engine: func(context.Context) (dbhooks.Engine, error) {
			if spec.Engine == "demodb" {
				return demodb.New(spec.Database), nil
			}
			return fileEngine{dir: spec.Database.Dir}, nil
		},
		Ready: func() {
			if *alone {
				fmt.Println("ready")
			}
		},
	})
}

// fileEngine reads its status from a file and supports no operations.
type fileEngine struct {
	dbhooks.Engine
	dir string
}

func (e fileEngine) Traits() model.Traits { return model.Traits{Primaries: 1} }

func (e fileEngine) Status(context.Context) (in model.Instance, err error) {
	raw, err := os.ReadFile(filepath.Join(e.dir, "instance.json"))
	if err == nil {
		err = json.Unmarshal(raw, &in)
	}
	return in, err
}

// runAgent arms a guard with a distant deadline, reports that, and waits to be killed.
func runAgent(path string) error {
	spec, err := guard.ReadSpec(path)
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	c, err := guard.Start(context.Background(), spec, program, "guard")
	if err != nil {
		return err
	}
	if _, err := c.Arm(context.Background(), 1, guard.Boottime()+time.Hour); err != nil {
		return err
	}
	fmt.Println("armed")
	select {}
}
