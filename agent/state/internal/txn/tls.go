package txn

import "ferryman/model"

// SetDefaultTLS changes Accepted.DefaultTLS, and reports a change with its reason.
func (tx *Tx) SetDefaultTLS(on bool, reason string) {
	if tx.State.HasDefaultTLS() == on {
		return
	}
	accepted := *tx.State.Accepted
	accepted.DefaultTLS = on
	tx.State.Accepted = &accepted
	tx.Event("document", model.EventDesiredAccepted, "", 0, false, "database.tls.managed defaults to %t, because %s", on, reason)
}
