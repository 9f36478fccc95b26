package certrenew

import (
	"crypto/x509"
	"fmt"
	"strconv"
	"time"

	"ferryman/model"
)

// certificate is what a node knows about its certificate.
type certificate struct {
	node, dir           string
	notBefore, notAfter time.Time
	external            bool              // an external CA renews it
	issuer              *x509.Certificate // a CA certificate that it depends on, or nil
	failure             renewalFailure
	rejected            bool // peers reject the node once the certificate has expired
}

// overdue describes a certificate that should have been renewed.
type overdue struct {
	subject         string // empty if nothing is overdue
	since, notAfter time.Time
	action          string
}

func (c certificate) status(now time.Time) model.Certificate {
	st := model.Certificate{Ends: c.notAfter}
	if c.issuer != nil && c.issuer.NotAfter.Before(c.notAfter) {
		st.Ends = c.issuer.NotAfter
	}
	o := c.overdue(now)
	if o.subject == "" {
		return st
	}
	verb, effect := "expires", ""
	if !now.Before(o.notAfter) {
		verb, effect = "expired", "; other nodes still accept this node by its key"
		if st.Refused = c.rejected; st.Refused {
			effect = ", so other nodes reject this node"
		}
	}
	at := o.notAfter.UTC().Format("2006-01-02 15:04 MST")
	st.Overdue, st.Problem = o.since, fmt.Sprintf("%s %s at %s%s; %s", o.subject, verb, at, effect, o.action)
	return st
}

func (c certificate) overdue(now time.Time) (o overdue) {
	const own = "the node's certificate"
	if !c.external {
		grace := min(c.notAfter.Sub(c.notBefore)/20, time.Hour)
		expired := !now.Before(c.notAfter)
		if c.failure.since.IsZero() || !expired && now.Sub(c.failure.since) < grace {
			return o
		}
		action := "automatic renewal keeps failing: " + c.failure.reason
		if expired && c.rejected {
			action = fmt.Sprintf("run `ferryman certs issue %s` on a member and copy the files to %s on this host",
				c.node, c.dir)
		}
		return overdue{own, renewalTime(c.notBefore, c.notAfter), c.notAfter, action}
	}
	if since := externalDeadline(c.notBefore, c.notAfter); !now.Before(since) {
		o = overdue{own, since, c.notAfter, "renew node.crt in " + c.dir + " with your CA"}
	}
	// If both are overdue, report the one that expires first, and the CA if they expire together.
	if ca := c.issuer; ca != nil && (o.subject == "" || !ca.NotAfter.After(c.notAfter)) {
		if since := externalDeadline(ca.NotBefore, ca.NotAfter); !now.Before(since) {
			o = overdue{"the certificate of CA " + strconv.Quote(ca.Subject.CommonName), since, ca.NotAfter,
				"add the new CA certificate to ca.crt on every member, then reissue node.crt in " + c.dir}
		}
	}
	return o
}

// externalDeadline returns when an externally managed certificate counts as overdue. Some tools
// renew only when a tenth of the lifetime remains.
func externalDeadline(notBefore, notAfter time.Time) time.Time {
	return notAfter.Add(-min(notAfter.Sub(notBefore)/12, 30*24*time.Hour))
}
