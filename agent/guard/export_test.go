package guard

// Digest identifies a Spec, as Status.Spec does.
func (s Spec) Digest() string { return s.digest() }
