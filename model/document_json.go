package model

import "encoding/json"

// Zero is a meaningful value of rollout.bake and of failover.maxLagBytes, so their encodings keep
// an explicit zero apart from a missing key, as that of database.tls does for an explicit false.
// They add no key, which older agents would reject.

type (
	plainPolicy         Policy
	plainFailoverPolicy FailoverPolicy
	plainTLSPolicy      TLSPolicy
)

// MarshalJSON implements json.Marshaler.
func (p Policy) MarshalJSON() ([]byte, error) {
	if !p.ZeroBake {
		return json.Marshal(plainPolicy(p))
	}
	return json.Marshal(struct {
		plainPolicy
		Bake Duration `json:"bake"`
	}{plainPolicy(p), p.Bake})
}

// UnmarshalJSON implements json.Unmarshaler.
func (p *Policy) UnmarshalJSON(data []byte) error {
	wire := struct {
		*plainPolicy
		Bake *Duration `json:"bake"`
	}{plainPolicy: (*plainPolicy)(p)}
	if err := json.Unmarshal(data, &wire); err != nil || wire.Bake == nil {
		return err
	}
	p.Bake, p.ZeroBake = *wire.Bake, *wire.Bake == 0
	return nil
}

// MarshalJSON implements json.Marshaler.
func (f FailoverPolicy) MarshalJSON() ([]byte, error) {
	if !f.ZeroLag {
		return json.Marshal(plainFailoverPolicy(f))
	}
	return json.Marshal(struct {
		plainFailoverPolicy
		MaxLagBytes Bytes `json:"maxLagBytes"`
	}{plainFailoverPolicy(f), f.MaxLagBytes})
}

// UnmarshalJSON implements json.Unmarshaler.
func (f *FailoverPolicy) UnmarshalJSON(data []byte) error {
	wire := struct {
		*plainFailoverPolicy
		MaxLagBytes *Bytes `json:"maxLagBytes"`
	}{plainFailoverPolicy: (*plainFailoverPolicy)(f)}
	if err := json.Unmarshal(data, &wire); err != nil || wire.MaxLagBytes == nil {
		return err
	}
	f.MaxLagBytes, f.ZeroLag = *wire.MaxLagBytes, *wire.MaxLagBytes == 0
	return nil
}

// MarshalJSON implements json.Marshaler.
func (p TLSPolicy) MarshalJSON() ([]byte, error) {
	if !p.Declined {
		return json.Marshal(plainTLSPolicy(p))
	}
	return json.Marshal(struct {
		Managed bool `json:"managed"`
		plainTLSPolicy
	}{p.Managed, plainTLSPolicy(p)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (p *TLSPolicy) UnmarshalJSON(data []byte) error {
	wire := struct {
		*plainTLSPolicy
		Managed *bool `json:"managed"`
	}{plainTLSPolicy: (*plainTLSPolicy)(p)}
	if err := json.Unmarshal(data, &wire); err != nil || wire.Managed == nil {
		return err
	}
	p.Managed, p.Declined = *wire.Managed, !*wire.Managed
	return nil
}
