package dbhooks

import (
	"context"

	"ferryman"
)

// Detailer is an engine that knows more of a database than its Status has the time to ask. It is
// for those who show that to people; whoever decides by a Status does without.
type Detailer interface {
	// Detail adds to what Status said of an instance that runs.
	Detail(ctx context.Context, d *ferryman.Detail)
}

// Show completes a status that is to be shown, where the engine can.
func Show(ctx context.Context, e Engine, in *ferryman.Instance) {
	if d, ok := e.(Detailer); ok && in.Running && in.Unobservable == "" && in.Detail != nil {
		d.Detail(ctx, in.Detail)
	}
}
