package source

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"ferryman/internal/text"
	"ferryman/model"
)

// PayloadType is the DSSE payload type of a desired state in YAML or JSON. It is covered by the
// signature, so content signed for another purpose is rejected.
const PayloadType = "application/vnd.ferryman.desired-state+yaml"

// MaxEnvelope is the maximum size of an envelope in bytes: the largest desired state in base64,
// plus signatures.
const MaxEnvelope = 96 << 10

// maxSignatures bounds the time spent on verification.
const maxSignatures = 16

// Envelope is a signed desired state in DSSE format (https://github.com/secure-systems-lab/dsse).
type Envelope struct {
	Type       string
	Payload    []byte
	Signatures []Signature
}

// Signature is one signature of an envelope. KeyID is an untrusted hint that is used only in
// messages.
type Signature struct {
	KeyID string
	Sig   []byte
}

// The JSON form of an envelope. Pointers distinguish missing fields.
type (
	wireEnvelope struct {
		Payload    *string         `json:"payload"`
		Type       *string         `json:"payloadType"`
		Signatures []wireSignature `json:"signatures"`
	}
	wireSignature struct {
		KeyID string `json:"keyid,omitempty"`
		Sig   string `json:"sig"`
	}
)

// Signed reports whether raw looks like an envelope. A plain desired state has none of its keys.
func Signed(raw []byte) bool {
	var keys map[string]json.RawMessage
	if raw, err := text.Decode(raw); err != nil || json.Unmarshal(raw, &keys) != nil {
		return false
	}
	for _, key := range []string{"payload", "payloadType", "signatures"} {
		if _, ok := keys[key]; ok {
			return true
		}
	}
	return false
}

// ParseEnvelope parses an envelope without verifying it; see [Keys]. The envelope may be in another
// text encoding, but Payload holds exactly the signed bytes.
func ParseEnvelope(raw []byte) (Envelope, error) {
	fail := func(format string, args ...any) (Envelope, error) {
		return Envelope{}, fmt.Errorf("%w: not a valid DSSE signature envelope: %s",
			model.ErrInvalid, fmt.Sprintf(format, args...))
	}
	if len(raw) > MaxEnvelope {
		return fail("the signed file is %d bytes long; the limit is %d", len(raw), MaxEnvelope)
	}
	raw, err := text.Decode(raw)
	if err != nil {
		return fail("it %s", err)
	}
	var w wireEnvelope
	d := json.NewDecoder(bytes.NewReader(raw))
	if err := d.Decode(&w); err != nil {
		return fail("%s", short(err.Error()))
	}
	if _, err := d.Token(); err != io.EOF {
		return fail("unexpected data after the JSON object")
	}
	switch {
	case w.Payload == nil:
		return fail("payload is missing")
	case w.Type == nil:
		return fail("payloadType is missing")
	case len(w.Signatures) > maxSignatures:
		return fail("the signed file has %d signatures; the limit is %d", len(w.Signatures), maxSignatures)
	}
	e := Envelope{Type: *w.Type}
	if e.Payload, err = decodeBase64(*w.Payload); err != nil {
		return fail("payload is not base64")
	}
	for i, s := range w.Signatures {
		sig, err := decodeBase64(s.Sig)
		if err != nil || len(sig) == 0 {
			return fail("signatures[%d].sig is not base64", i)
		}
		e.Signatures = append(e.Signatures, Signature{KeyID: s.KeyID, Sig: sig})
	}
	return e, nil
}

// decodeBase64 accepts both alphabets, as DSSE requires, but no line breaks or nonzero padding
// bits.
func decodeBase64(text string) ([]byte, error) {
	if strings.ContainsAny(text, "\r\n") {
		return nil, base64.CorruptInputError(0)
	}
	encoding := base64.StdEncoding
	if strings.ContainsAny(text, "-_") {
		encoding = base64.URLEncoding
	}
	if !strings.HasSuffix(text, "=") && len(text)%4 != 0 {
		encoding = encoding.WithPadding(base64.NoPadding)
	}
	return encoding.Strict().DecodeString(text)
}

// Marshal encodes the envelope deterministically as one line of JSON.
func (e Envelope) Marshal() []byte {
	payload := base64.StdEncoding.EncodeToString(e.Payload)
	w := wireEnvelope{Payload: &payload, Type: &e.Type, Signatures: []wireSignature{}}
	for _, s := range e.Signatures {
		w.Signatures = append(w.Signatures, wireSignature{KeyID: s.KeyID, Sig: base64.StdEncoding.EncodeToString(s.Sig)})
	}
	raw, err := json.Marshal(w)
	if err != nil {
		panic(fmt.Sprintf("internal error: the signed desired state cannot be written as JSON: %v", err)) // plain fields only
	}
	return raw
}

// Sign adds the key's signature, replacing an earlier one by the same key.
func (e *Envelope) Sign(key PrivateKey) {
	id := key.Public().ID
	e.Signatures = slices.DeleteFunc(slices.Clone(e.Signatures), func(s Signature) bool { return s.KeyID == id })
	e.Signatures = append(e.Signatures, Signature{KeyID: id, Sig: ed25519.Sign(key.key, e.signed())})
}

// signed returns the message to sign: DSSE's unambiguous pre-authentication encoding of the type
// and payload.
func (e Envelope) signed() []byte {
	return fmt.Appendf(nil, "DSSEv1 %d %s %d %s", len(e.Type), e.Type, len(e.Payload), e.Payload)
}

// Read parses a desired state that may be in an envelope, without checking signatures. It is for
// tools that write or relay desired states.
func Read(raw []byte, name string) (model.Document, error) {
	if !Signed(raw) {
		return Parse(raw, name)
	}
	e, err := ParseEnvelope(raw)
	if err != nil {
		return model.Document{}, Problem{Name: name, Reason: strings.TrimPrefix(err.Error(), model.ErrInvalid.Error()+": ")}
	}
	return e.document(name)
}

// document parses the payload. It requires a cluster, without which the signature would be valid
// for every cluster that trusts the key, and a generation, without which an older desired state
// could be replayed.
func (e Envelope) document(name string) (model.Document, error) {
	var c checker
	c.refuse(e.Type != PayloadType, "payloadType", "is %q; expected %q", short(e.Type), PayloadType)
	if len(c.problems) > 0 {
		return model.Document{}, named(c.problems, name)
	}
	d, err := Parse(e.Payload, name)
	if err != nil {
		return model.Document{}, err
	}
	c.refuse(d.Cluster == "", "cluster", "this key is required in a signed desired state; otherwise the "+
		"signature would be valid for every cluster that trusts the key")
	c.refuse(d.Generation == 0, "generation", "this key is required in a signed desired state; "+
		"otherwise an older signed version could be replayed in place of the current one")
	if len(c.problems) > 0 {
		return model.Document{}, named(c.problems, name)
	}
	return d, nil
}

func named(problems []Problem, name string) error {
	for i := range problems {
		problems[i].Name = name
	}
	return join(problems)
}

// Digest identifies the content of a desired state. Comments, key order, the choice of YAML or
// JSON, and signatures do not affect it.
func Digest(d model.Document) string {
	if d.Rollout.Canary != nil {
		// Older agents drop an explicit zero bake time here, and all agents must get the same
		// digest.
		d.Rollout.ZeroBake = false
	}
	if d.Database.DeclinesSlotProtection() { // which older agents drop too
		d.Database.ProtectLogicalSlots = nil
	}
	d.Database.TLS.Declined = false // likewise
	return sum(canonical(d))
}

// IsAccepted reports whether d is the accepted desired state, also in what its digest omits.
func IsAccepted(d model.Document, a model.Accepted) bool {
	return Digest(d) == a.Digest && d.Rollout.ZeroBake == a.Document.Rollout.ZeroBake &&
		d.Database.DeclinesSlotProtection() == a.Document.Database.DeclinesSlotProtection() &&
		(!d.Database.TLS.Declined || !a.DefaultTLS)
}

func canonical(d model.Document) []byte {
	raw, err := json.Marshal(d) // sorts the keys of maps
	if err != nil {
		panic(fmt.Sprintf("internal error: the desired state cannot be written as JSON: %v", err)) // plain fields only
	}
	return raw
}

func sum(raw []byte) string {
	digest := sha256.Sum256(raw)
	return "sha256:" + hex.EncodeToString(digest[:])
}
