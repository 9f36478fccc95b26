package lease_test

import (
	"testing"
	"time"
)

func TestBypassHidesTheLeaseUntilTheGuardIsArmedAgain(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b := newBeside(t, wanted(5*time.Second))
		h, _ := b.agent()
		check := func(when string, want bool) {
			t.Helper()
			if h.Status() == nil {
				t.Fatalf("%s: the lease is not held", when)
			}
			if got := h.GuardedStatus() != nil; got != want {
				t.Errorf("%s: guarded is %v, want %v", when, got, want)
			}
		}
		check("before the bypass", true)
		done := h.Bypass()
		after(2500 * time.Millisecond)
		check("renewed during the bypass", false)
		b.set(func() { b.grants = 0 })
		done()
		after(time.Second)
		check("not renewed since the bypass", false)
		b.set(func() { b.grants = 5 * time.Second })
		after(time.Second)
		check("renewed since the bypass", true)
	})
}
