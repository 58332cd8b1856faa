package diagnose

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"slices"

	"github.com/fanout-io/fanout/pkg/join"
)

// checkOldAuthority warns if this site still trusts a certificate authority that headquarters has replaced and
// retired.
func (d *Doctor) checkOldAuthority() []Check {
	// In the catalog, headquarters publishes the key of its current authority, and the SHA-256 sums of all
	// authorities that it still trusts.
	published := d.Node.Catalog().Access().GetAuthority()
	if d.Identity == nil || published == nil {
		return nil // there is no TLS, or the fabric does not issue its own certificates
	}
	if d.Config.TLS.Renew {
		return nil // each renewal of the site's certificate also updates the trusted authorities
	}

	// The check applies only if this site already trusts the current authority.
	trustedHere := d.Identity.Authorities()
	isCurrent := func(c *x509.Certificate) bool { return bytes.Equal(c.SubjectKeyId, published.GetKey()) }
	if !slices.ContainsFunc(trustedHere, isCurrent) {
		return nil
	}

	chain, err := join.ParseChain(d.Identity.Certificate().Certificate)
	if err != nil {
		return nil
	}

	for _, authority := range trustedHere {
		isRetired := !hasSumOf(published.GetTrusted(), authority)
		if isRetired && wasReplaced(authority, chain) {
			return []Check{Warn("old authority", d.Config.TLS.CA+" still trusts an authority that headquarters has retired",
				"replace that file by ca.crt from authority.dir of headquarters; the agent reads it by itself")}
		}
	}
	return nil
}

// hasSumOf reports whether sums contains the SHA-256 sum of a certificate.
func hasSumOf(sums [][]byte, c *x509.Certificate) bool {
	want := sha256.Sum256(c.Raw)
	return slices.ContainsFunc(sums, func(sum []byte) bool { return bytes.Equal(sum, want[:]) })
}

// wasReplaced tells an earlier authority of the fabric from one that the operator has added on purpose. An earlier
// authority is a root CA that has signed its successor. chain is this site's certificate, followed by its issuers,
// among which that successor must be.
func wasReplaced(authority *x509.Certificate, chain []*x509.Certificate) bool {
	issuers := chain[1:]
	isSuccessor := func(c *x509.Certificate) bool { return c.CheckSignatureFrom(authority) == nil }
	return isRootCA(authority) && slices.ContainsFunc(issuers, isSuccessor)
}

// isRootCA reports whether a certificate is self-signed.
func isRootCA(c *x509.Certificate) bool { return c.CheckSignatureFrom(c) == nil }
