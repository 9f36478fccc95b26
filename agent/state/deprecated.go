package state

//lint:file-ignore SA1019 This file maintains the deprecated fields.

// fillDeprecated copies renamed fields to their former names.
func (a *applier) fillDeprecated() {
	a.s.History = a.s.Past
	if f := a.s.Failover; f != nil {
		f.Fenced = f.Proof
	}
}
