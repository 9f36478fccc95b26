package agent_test

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/model"
)

// Every check of a command is also the leader's, so that no other client can go around it. The
// lab fails the test if two databases accept writes.
func TestLeaderJudgesRequests(t *testing.T) {
	inLab(t, 74, three, func(t *testing.T, l *lab) {
		before, _ := l.form()
		old, dead := l.primary(before), model.Request{Kind: model.RequestFailover, Dead: true, Consent: model.ConsentTo(model.CostLostWrites), By: "a script"}
		time.Sleep(time.Minute) // the epoch is no longer new
		l.requireRefusal(dead, "accepts writes")

		t.Log("only the primary's agent is down")
		old.crash()
		l.until("a leader misses the agent", time.Minute, func(r model.Report) bool {
			return r.View.Nodes[before.State.Primary.Node].Unreachable()
		})
		verdict := make(chan error)
		go func() { verdict <- l.ask(dead) }()
		for i, judged := 0, false; !judged; i++ {
			l.write(old, strconv.Itoa(i))
			select {
			case err := <-verdict:
				if judged = true; !errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), "sends new data") {
					t.Fatalf("got %v, want a refusal because the replicas receive writes", err)
				}
			case <-time.After(time.Second):
			}
		}

		t.Log("the primary is declared dead right after its host has lost power")
		old.start()
		l.until("whole again", 5*time.Minute, settled(3))
		old.die()
		l.until("a leader", time.Minute, func(model.Report) bool { return true })
		l.mustAsk(dead)
		after := l.replaced(before, time.Minute)

		t.Log("requests arrive after the failover")
		forced := model.Request{Kind: model.RequestFailover, AcceptLoss: true, By: "a script"}
		l.requireRefusal(forced, "only just become")
		old.boots()
		l.until("whole again", 5*time.Minute, settled(3))
		time.Sleep(time.Minute)
		l.requireRefusal(dead, "accepts writes")
		forced.Epoch = before.State.Primary.Epoch
		l.requireRefusal(forced, "the request was made in epoch")
		if r, _ := l.until("whole", time.Minute, settled(3)); r.State.Primary.Epoch != after.State.Primary.Epoch {
			t.Fatalf("the new primary was deposed\n%s", describe(r, true))
		}

		t.Log("a second freeze follows that of a hand-back")
		l.pause()
		l.mustAsk(model.Request{Kind: model.RequestFreeze, HandBack: true, Consent: model.ConsentTo()})
		l.requireRefusal(model.Request{Kind: model.RequestFreeze, Reason: "another reason"}, "interlock")
		l.requireRefusal(model.Request{Kind: model.RequestManage}, "hand-back")
	})
}
