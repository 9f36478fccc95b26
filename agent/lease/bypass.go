package lease

import "ferryman/model"

// bypasses tracks the operations that may make the database writable without Hold.
type bypasses struct {
	running int
	ended   uint64
	covered uint64 // the value of ended when the guard was last armed
}

// Bypass announces an operation that may make the database writable without waiting for the lease,
// which is allowed until the lease is enforced. The caller must call done when it has returned.
//
// The guard drops its deadline once it has fenced the database in place. Such an operation can undo
// that fence while the lease still counts as held, leaving a writable database unguarded.
func (h *Holder) Bypass() (done func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.bypasses.running++
	h.cfg.Changed()
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.bypasses.running--
		h.bypasses.ended++
	}
}

// GuardedStatus is like Status, but returns nil from the start of a Bypass until the guard has been
// armed after its end. The leader begins to enforce the lease only once this status shows it.
func (h *Holder) GuardedStatus() *model.LeaseStatus {
	h.mu.Lock()
	b := h.bypasses
	h.mu.Unlock()
	if b.running > 0 || b.covered != b.ended {
		return nil
	}
	return h.Status()
}

func (h *Holder) endedBypasses() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.bypasses.ended
}

// coverBypasses records that the guard was armed after that many bypasses had ended. The caller
// holds h.mu.
func (h *Holder) coverBypasses(ended uint64) {
	if h.bypasses.covered != ended {
		h.bypasses.covered = ended
		h.cfg.Changed()
	}
}
