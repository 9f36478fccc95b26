package remote

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"time"
)

// HeaderSignature carries the result of Operator.SignRequest.
const HeaderSignature = "Ferryman-Signature"

const requestLabel = "ferryman request 1\n"

// Request is what an operator signs of an HTTP request to the api-server.
type Request struct {
	// Host is the server's name in the URL. Target is the path below its base URL, with the query.
	Host       string `json:"host"`
	Method     string `json:"method"`
	Target     string `json:"target"`
	BodyDigest string `json:"bodyDigest"`

	Expires time.Time `json:"expires"`
	Signer  string    `json:"signer"` // as model.OperatorKey.Public
}

// SignRequest sets r's expiry and signer, and returns the value of HeaderSignature.
func (o Operator) SignRequest(r Request, now time.Time) (string, error) {
	r.Expires, r.Signer = now.Add(lifetime).UTC(), o.Key("").Public()
	signed, err := sign(o.key, requestLabel, r)
	if err != nil {
		return "", err
	}
	raw, err := json.Marshal(signed)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// OpenRequest verifies the signature and expiry in a value of HeaderSignature. The caller must
// compare the result with the request that it has received.
func OpenRequest(header string, now time.Time) (r Request, err error) {
	var s Signed
	raw, _ := base64.RawURLEncoding.DecodeString(header) // the rest of a damaged one is no JSON
	if json.Unmarshal(raw, &s) != nil || json.Unmarshal(s.Payload, &r) != nil {
		return r, errors.New("the request's signature cannot be decoded")
	}
	public, _ := base64.RawURLEncoding.DecodeString(r.Signer) // an invalid key verifies nothing
	switch {
	case !s.isSignedBy(public, requestLabel):
		return r, errors.New("the request's signature is invalid")
	case !now.Before(r.Expires) || r.Expires.After(now.Add(maxLifetime)):
		return r, errors.New("your clock is more than two minutes from the api-server's, which shows " + now.UTC().Format(time.RFC3339))
	}
	return r, nil
}
