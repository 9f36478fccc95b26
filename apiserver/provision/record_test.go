package provision_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"ferryman/apiserver/provision"
	"ferryman/model"
)

var t0 = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

func oneMissing() model.HostOrder {
	return model.HostOrder{Missing: new(1), Members: []string{"n1", "n2"}, MaxHosts: 8,
		Zones: map[string]int{"a": 1, "b": 1, "c": 0}, JoinTimeout: model.Duration(time.Minute)}
}

func TestAnEmptyListCreatesOnlyTheMissingHosts(t *testing.T) {
	var r provision.Record
	if got := r.Allow(oneMissing(), 3, 0, false, t0); got != 1 {
		t.Fatalf("the first request creates %d hosts, want 1", got)
	}
	r.Begin("n3", oneMissing(), t0)
	r.Created("n3", nil, t0)
	if got := r.Allow(oneMissing(), 3, 0, false, t0.Add(time.Second)); got != 0 {
		t.Errorf("a request while the host boots creates %d", got)
	}
	r.Observe(model.State{Members: map[model.NodeID]model.Member{"id": {ID: "id", Name: "n3"}}}, t0.Add(2*time.Second))
	if got := r.Allow(oneMissing(), 3, 0, false, t0.Add(3*time.Second)); got != 0 {
		t.Errorf("a request from just before it joined creates %d", got)
	}
	r.Observe(model.State{}, t0.Add(4*time.Second))
	if got := r.Allow(oneMissing(), 3, 0, false, t0.Add(5*time.Second)); got != 1 {
		t.Errorf("a request after it has left again creates %d", got)
	}
}

func TestFailuresAreRetriedLaterAndInOtherZones(t *testing.T) {
	var r provision.Record
	var attempts []string
	for now := t0; len(attempts) < 4; now = now.Add(time.Second) {
		retry := len(attempts) == 0 || r.Status(nil, now).Retry
		if allowed := r.Allow(oneMissing(), 1, 2, false, now) > 0; allowed != retry {
			t.Fatalf("after %s, the status says retry = %t, but a request is allowed = %t", now.Sub(t0), retry, allowed)
		} else if allowed {
			name := fmt.Sprint("n", 3+len(attempts))
			attempts = append(attempts, fmt.Sprint(now.Sub(t0), " ", r.Begin(name, oneMissing(), now)))
			r.Created(name, errors.New("no quota"), now)
		}
	}
	if want := []string{"0s c", "15s c", "45s a", "1m45s a"}; !slices.Equal(attempts, want) {
		t.Errorf("got attempts %q, want %q", attempts, want)
	}
	status := r.Status([]string{"n4"}, t0)
	if status.Problem != "host n6 could not be created: no quota" || len(status.Created) != 1 || status.Failures != 4 {
		t.Errorf("got %+v, want the last error and only the host that is listed", status)
	}
}

func TestHostThatDoesNotJoinIsGivenUp(t *testing.T) {
	var r provision.Record
	r.Begin("n3", oneMissing(), t0)
	r.Created("n3", nil, t0.Add(time.Hour))
	for _, tt := range []struct {
		after time.Duration
		want  model.HostStage
	}{{59 * time.Second, model.HostBooting}, {time.Minute, model.HostFailed}} {
		if h, _ := r.Status(nil, t0.Add(time.Hour+tt.after)).Host("n3"); h.Stage != tt.want {
			t.Errorf("%s after its creation, the host is %s, want %s", tt.after, h.Stage, tt.want)
		}
	}
	if got := r.Allow(oneMissing(), 1, 8, false, t0.Add(2*time.Hour)); got != 0 {
		t.Errorf("%d hosts are created beyond the limit", got)
	}
}
