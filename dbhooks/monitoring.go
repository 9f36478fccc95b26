package dbhooks

import (
	"context"

	"ferryman/model"
)

// Detailer is implemented by engines that can report more than Status has time to query. The
// details are for display and monitoring; no decision depends on them.
type Detailer interface {
	// Detail adds information to the status of a running instance.
	Detail(ctx context.Context, d *model.Detail)
}

// Show adds details to in, if the engine is a [Detailer] and the server can be queried.
func Show(ctx context.Context, e Engine, in *model.Instance) {
	if d, ok := e.(Detailer); ok && in.Running && in.Unobservable == "" && in.Detail != nil {
		d.Detail(ctx, in.Detail)
	}
}
