// Package lease implements both sides of the primary's lease: the Granter on the Raft leader and
// the Holder on the primary's node.
//
// The holder counts a lease from when it sent the request, and the granter from when it replied. In
// between, a majority of voters confirmed a barrier. A lease therefore expires for the holder
// before it does for the granter. The same is true for a later leader that counts from its own
// first barrier, because a voter that confirmed the old leader's barrier did so before electing the
// new one. All clocks are CLOCK_BOOTTIME, which keeps running while a host is suspended. The full
// argument is in docs/decisions/0004-one-primary.md.
package lease
