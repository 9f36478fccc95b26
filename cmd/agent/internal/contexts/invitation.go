package contexts

import (
	"fmt"
	"os"

	"ferryman/agent/source"
	"ferryman/model"
)

// Invitation is a context with the contents of its files, for another operator's computer.
type Invitation struct {
	Name    string `json:"name"`
	Server  string `json:"server"`
	Cluster string `json:"cluster,omitempty"`
	CA      string `json:"ca,omitempty"`
	// Token is a viewer's own. In an invitation from 0.7.0 it is one that the server's users share.
	Token string `json:"token,omitempty"`
	// Key is the new operator's private key. It and Fingerprint are empty for a read-only context.
	Key         string `json:"key,omitempty"`
	Fingerprint string `json:"fingerprint,omitempty"`
}

// NewInvitation returns an invitation to c's cluster, without any credentials.
func (c Context) NewInvitation() (in Invitation, err error) {
	in = Invitation{Name: c.Name, Server: c.Server, Cluster: c.Cluster}
	if c.CAFile == "" {
		return in, nil
	}
	ca, err := os.ReadFile(c.CAFile)
	in.CA = string(ca)
	return in, err
}

// Save stores the invitation as the current context. Its files are its own, so that a viewer's
// token never replaces the administrator's in another context.
func (in Invitation) Save() (err error) {
	if !source.ValidName(in.Name) || in.Server == "" || in.Token+in.Key == "" {
		return fmt.Errorf("%w: the invitation lacks a valid name, the server, or a key or token", model.ErrInvalid)
	}
	c := Context{Name: in.Name, Server: in.Server, Cluster: in.Cluster}
	store := func(path *string, suffix, content string) {
		if err == nil && content != "" {
			*path, err = Write([]byte(content), "invitations", in.Name+suffix)
		}
	}
	store(&c.TokenFile, ".token", in.Token)
	store(&c.CAFile, ".pem", in.CA)
	store(&c.KeyFile, ".key", in.Key)
	if err == nil && in.Key != "" {
		err = c.Remember(Known{Expected: in.Fingerprint})
	}
	if err != nil {
		return err
	}
	return Save(c)
}
