package diagnose

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"slices"

	"github.com/fanout-io/fanout/pkg/join"
)

// checkOldAuthority warns if this site still trusts an authority that headquarters has replaced and retired. There is no
// check for a site that renews its certificate, because that also renews its authorities.
func (d *Doctor) checkOldAuthority() []Check {
	current := d.Node.Catalog().Access().GetAuthority()
	if d.Identity == nil || d.Config.TLS.Renew || current == nil {
		return nil
	}
	trusted := d.Identity.Authorities()
	chain, err := join.ParseChain(d.Identity.Certificate().Certificate)
	isCurrent := func(c *x509.Certificate) bool { return bytes.Equal(c.SubjectKeyId, current.GetKey()) }
	if err != nil || !slices.ContainsFunc(trusted, isCurrent) {
		return nil
	}
	for _, authority := range trusted {
		sum := sha256.Sum256(authority.Raw)
		stillTrusted := slices.ContainsFunc(current.GetTrusted(), func(s []byte) bool { return bytes.Equal(s, sum[:]) })
		// An authority signs its successor. Any other one in the file is the operator's own choice.
		hasSuccessor := slices.ContainsFunc(chain[1:], func(c *x509.Certificate) bool { return c.CheckSignatureFrom(authority) == nil })
		if hasSuccessor && !stillTrusted && isRoot(authority) {
			return []Check{Warn("old authority", d.Config.TLS.CA+" still trusts an authority that headquarters has retired",
				"replace that file by ca.crt from authority.dir of headquarters; the agent reads it by itself")}
		}
	}
	return nil
}

func isRoot(c *x509.Certificate) bool { return c.CheckSignatureFrom(c) == nil }
