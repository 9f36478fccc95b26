package model

import "encoding/json"

// UnmarshalJSON decodes a state and fills in its deprecated fields.
func (s *State) UnmarshalJSON(data []byte) error {
	type state State // without this method
	err := json.Unmarshal(data, (*state)(s))
	s.History = s.Past
	return err
}

// UnmarshalJSON decodes a failover and fills in its deprecated fields.
func (f *Failover) UnmarshalJSON(data []byte) error {
	type failover Failover // without this method
	err := json.Unmarshal(data, (*failover)(f))
	f.Fenced = f.Proof
	return err
}
