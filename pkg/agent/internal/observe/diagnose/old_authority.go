package diagnose

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"slices"

	"github.com/fanout-io/fanout/pkg/join"
)

// checkOldAuthority warns if this site still trusts a certificate authority that headquarters has replaced and
// retired. It skips a site that renews its own certificate, because a renewal also updates the trusted
// authorities.
func (d *Doctor) checkOldAuthority() []Check {
	published := d.Node.Catalog().Access().GetAuthority()
	if d.Identity == nil || d.Config.TLS.Renew || published == nil {
		return nil
	}

	// The check applies only if this site already trusts the current authority, which the catalog names.
	trusted := d.Identity.Authorities()
	chain, err := join.ParseChain(d.Identity.Certificate().Certificate)
	isCurrent := func(c *x509.Certificate) bool { return bytes.Equal(c.SubjectKeyId, published.GetKey()) }
	if err != nil || !slices.ContainsFunc(trusted, isCurrent) {
		return nil
	}

	for _, authority := range trusted {
		sum := sha256.Sum256(authority.Raw)
		headquartersTrusts := slices.ContainsFunc(published.GetTrusted(), func(trustedSum []byte) bool {
			return bytes.Equal(trustedSum, sum[:])
		})

		// Warn only about an authority that was replaced. Such an authority has signed its successor, which is
		// among the issuers of this site's certificate (chain[1:]). Any other authority is in the file because
		// the operator added it on purpose.
		hasSuccessor := slices.ContainsFunc(chain[1:], func(c *x509.Certificate) bool {
			return c.CheckSignatureFrom(authority) == nil
		})
		if hasSuccessor && !headquartersTrusts && isRootCA(authority) {
			return []Check{Warn("old authority", d.Config.TLS.CA+" still trusts an authority that headquarters has retired",
				"replace that file by ca.crt from authority.dir of headquarters; the agent reads it by itself")}
		}
	}
	return nil
}

// isRootCA reports whether a certificate is self-signed.
func isRootCA(c *x509.Certificate) bool { return c.CheckSignatureFrom(c) == nil }
