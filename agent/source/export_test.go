package source

// PAE returns DSSE's pre-authentication encoding, which is the signed message.
func PAE(e Envelope) []byte { return e.signed() }
