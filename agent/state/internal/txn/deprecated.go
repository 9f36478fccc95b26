package txn

//lint:file-ignore SA1019 This file maintains the deprecated fields.

// fillDeprecated copies renamed fields to their former names.
func (tx *Tx) fillDeprecated() {
	tx.State.History = tx.State.Past
	if f := tx.State.Failover; f != nil {
		f.Fenced = f.Proof
	}
}
