package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"ferryman/model"
)

// Reasons for rejecting a certificate, in addition to model.ErrWrongCluster. The errors that
// wrap them name the certificate.
var (
	// ErrNoCertificate means that the peer presented no certificate.
	ErrNoCertificate = errors.New("the peer presented no certificate")
	// ErrNotANode means that the certificate does not name exactly one node.
	ErrNotANode = errors.New("not a Ferryman node certificate")
	// ErrExpired means that the certificate has expired or is not yet valid.
	ErrExpired = errors.New("certificate has expired or is not yet valid")
	// ErrUntrusted means that this cluster's CA did not sign the certificate.
	ErrUntrusted = errors.New("certificate not signed by this cluster's CA")
	// ErrWrongPeer means that the certificate is valid but belongs to a different node than the one
	// that was called.
	ErrWrongPeer = errors.New("connected to the wrong node")
)

// Expired is an [ErrExpired] that identifies the node and the certificate, which is either the
// node's own or that of a CA in its chain.
type Expired struct {
	Node string
	Cert *x509.Certificate
	Now  time.Time // by this host's clock, which may itself be wrong
}

// Is reports whether target is ErrExpired.
func (e *Expired) Is(target error) bool { return target == ErrExpired }

func (e *Expired) Error() string {
	whose := "the certificate of " + e.Node
	if e.Cert.IsCA {
		whose += "'s CA " + strconv.Quote(e.Cert.Subject.CommonName)
	}
	clock := e.Now.UTC().Format(minute)
	if e.Now.Before(e.Cert.NotBefore) {
		return fmt.Sprintf("%s is not valid until %s; this host's clock reads %s",
			whose, e.Cert.NotBefore.UTC().Format(minute), clock)
	}
	return fmt.Sprintf("%s expired at %s; this host's clock reads %s", whose, e.Cert.NotAfter.UTC().Format(minute), clock)
}

// minute is a time format without seconds, so that a repeated message stays the same for a while.
const minute = "2006-01-02 15:04 MST"

const (
	scheme     = "ferryman"
	nodePrefix = "/node/"
	caPath     = "/ca"
)

// word matches cluster IDs and node names. It allows only characters that need no escaping in a
// URI's host or path, so that each identity has a single spelling.
var word = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9_-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9_-]*[A-Za-z0-9])?)*$`)

const maxName = 128

// ValidName reports whether s is a valid cluster ID or node name: like a host name, but with _
// allowed, and at most 128 characters long.
func ValidName(s string) bool { return len(s) <= maxName && word.MatchString(s) }

// Peer is the identity of a node, as a verified certificate states it.
type Peer struct {
	Cluster string // the cluster's id
	Name    string // the node's name, unique in its cluster
}

// URI returns the peer's URI as it appears in a certificate.
func (p Peer) URI() *url.URL {
	return &url.URL{Scheme: scheme, Host: p.Cluster, Path: nodePrefix + p.Name}
}

func (p Peer) String() string { return p.URI().String() }

func (p Peer) valid() error {
	if !ValidName(p.Cluster) {
		return invalidName("cluster id", p.Cluster)
	}
	if !ValidName(p.Name) {
		return invalidName("node name", p.Name)
	}
	return nil
}

func invalidName(what, s string) error {
	return fmt.Errorf("%w %s %q: use letters and digits, with - _ . only between them, up to %d characters",
		model.ErrInvalid, what, s, maxName)
}

// ParsePeer returns the identity in a certificate without verifying it. It returns [ErrNotANode]
// unless the certificate has exactly one ferryman:// URI.
func ParsePeer(c *x509.Certificate) (Peer, error) {
	u, err := ownURI(c)
	if err != nil {
		return Peer{}, err
	}
	name, ok := strings.CutPrefix(u.Path, nodePrefix)
	p := Peer{Cluster: u.Host, Name: name}
	// Comparing the spelling rejects user info, ports, queries, fragments and escapes.
	if !ok || p.valid() != nil || p.String() != u.String() {
		return Peer{}, fmt.Errorf("%w: the certificate's URI is %q, expected ferryman://<cluster "+
			"id>/node/<node name>", ErrNotANode, u)
	}
	return p, nil
}

// caCluster returns the ID of the cluster that a CA certificate is bound to.
func caCluster(c *x509.Certificate) (string, error) {
	u, err := ownURI(c)
	if err != nil {
		return "", err
	}
	if !c.IsCA || !ValidName(u.Host) || u.String() != caURI(u.Host).String() {
		return "", fmt.Errorf("not a Ferryman CA certificate: its URI is %q, expected ferryman://<cluster id>/ca", u)
	}
	return u.Host, nil
}

func caURI(cluster string) *url.URL { return &url.URL{Scheme: scheme, Host: cluster, Path: caPath} }

func ownURI(c *x509.Certificate) (*url.URL, error) {
	var found []*url.URL
	for _, u := range c.URIs {
		if strings.EqualFold(u.Scheme, scheme) {
			found = append(found, u)
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("%w: certificate %q has %d URIs of scheme %s, expected one",
			ErrNotANode, c.Subject, len(found), scheme)
	}
	return found[0], nil
}
