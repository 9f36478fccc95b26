package installer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/agent/config"
	"ferryman/agent/source"
	"ferryman/model"
	"ferryman/upgrade/install"
)

// Work on the host is authorized like a package. The agent starts ferryman-host@TASK.service, where
// TASK is one of four words. Root takes the policy from the desired state, which it verifies, and
// the program from its own configuration directory.

// UpdateProgram returns the program that a pass runs as root. Installing it opts the host in.
func UpdateProgram(i config.Instance) string { return filepath.Join(i.ConfigDir(), "host-update") }

// rebootPermit returns the file with which root allows reboots on a host without UpdateProgram.
func rebootPermit(i config.Instance) string { return filepath.Join(i.ConfigDir(), "allow-reboot") }

const taskPrefix = "host-"

func hostRequest(op model.Op) Request {
	return Request{"host", strings.TrimPrefix(string(op), taskPrefix)}
}

// ParseHostTask returns the operation that the instance name of a unit stands for.
func ParseHostTask(text string) (model.Op, error) {
	if op := model.Op(taskPrefix + text); op.IsHostTask() {
		return op, nil
	}
	return "", fmt.Errorf("%w: %.100q is not a task for the host", model.ErrInvalid, text)
}

// HostTaskUnit returns the name of the root unit that runs a task.
func HostTaskUnit(i config.Instance, op model.Op) string {
	return strings.Replace(i.InstallerPrefix(), "install", "host", 1) + hostRequest(op).id + ".service"
}

// StartHostTask starts the root unit of a task, and returns once that has asked for its turn.
func (c Client) StartHostTask(ctx context.Context, op model.Op, policy model.HostPolicy) error {
	return c.startUnit(ctx, hostRequest(op), HostTaskUnit(c.Instance, op), model.Document{Nodes: 1, Hosts: policy})
}

// AuthorizeHostTask returns the policy under which root runs a task, or why it refuses.
func (r Root) AuthorizeHostTask(op model.Op) (policy model.HostPolicy, err error) {
	// A relocation completes an upgrade that root has permitted. It takes no input from the agent,
	// and does nothing unless the data are of another version than their unit.
	if op == model.OpHostRelocate {
		return policy, nil
	}
	i := config.InstanceOf(r.Config)
	inConfigDir := func(path string) string { return filepath.Join(filepath.Dir(r.Config), filepath.Base(path)) }
	permit := inConfigDir(UpdateProgram(i))
	if _, err := os.Lstat(permit); op == model.OpHostReboot && err != nil {
		permit = inConfigDir(rebootPermit(i))
	}
	if err := checkRootOwned(permit); errors.Is(err, fs.ErrNotExist) {
		return policy, fmt.Errorf("%w: root has not allowed this on the host; create %s", model.ErrRefused, permit)
	} else if err != nil {
		return policy, err
	}
	d, err := r.desiredState(hostRequest(op))
	switch updates := op == model.OpHostUpdate || op == model.OpHostCheck; {
	case err != nil:
		return policy, err
	case updates && d.Hosts.Generation == 0, op == model.OpHostReboot && !d.Hosts.RebootWhenNeeded:
		return policy, fmt.Errorf("%w: the desired state does not ask for %s", model.ErrRefused, op)
	case updates:
		if info, err := os.Stat(permit); err != nil || !info.Mode().IsRegular() || info.Mode()&0o100 == 0 {
			return policy, fmt.Errorf("%w: %s is not an executable file; run chmod +x on it", model.ErrRefused, permit)
		}
	}
	return d.Hosts, nil
}

// desiredState returns the desired state that came with a request, verified if keys are trusted.
func (r Root) desiredState(req Request) (d model.Document, err error) {
	raw, err := read(req.document(r.Run))
	if err != nil {
		return d, fmt.Errorf("cannot read the agent's request: %w", err)
	}
	keys, err := r.trustedKeys()
	switch {
	case err != nil:
		return d, err
	case keys.None() && source.Signed(raw):
		return d, fmt.Errorf("%w: the desired state is signed, but %s has no source.trusted_keys to verify it with",
			source.ErrUntrusted, r.Config)
	case keys.None():
		return source.Parse(raw, "the agent's request")
	}
	if err := os.MkdirAll(r.State, 0o755); err != nil {
		return d, err
	}
	unlock, err := r.lock()
	if err != nil {
		return d, install.NotReady{Err: err}
	}
	defer unlock()
	d, _, err = r.verify(raw, keys)
	return d, err
}

// RefuseHostTask tells the agent why a task was not started, and returns that error.
func (r Root) RefuseHostTask(op model.Op, why error) error {
	req := hostRequest(op)
	if err := r.makeRoom(req); err != nil {
		return errors.Join(why, err)
	}
	return r.recordResult(req, why)
}

func (r Root) updatedFile() string { return filepath.Join(r.State, "host-generation") }

// BootOfUpdate returns the boot in which the update program succeeded for this hosts.generation, or
// "" if it has not. It runs only once, however often the agent asks.
func (r Root) BootOfUpdate(generation uint64) string {
	raw, _ := os.ReadFile(r.updatedFile())
	if recorded, boot, _ := strings.Cut(strings.TrimSpace(string(raw)), " "); recorded == strconv.FormatUint(generation, 10) {
		return boot
	}
	return ""
}

// RecordUpdate records that the update program has succeeded.
func (r Root) RecordUpdate(generation uint64, boot string) error {
	if err := os.MkdirAll(r.State, 0o755); err != nil {
		return err
	}
	return install.WriteFile(r.updatedFile(), fmt.Appendln(nil, generation, boot), 0o644)
}
