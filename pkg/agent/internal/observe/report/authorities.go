package report

import (
	"crypto/x509"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/join"
)

// authorityKeys returns the key IDs of the certificate authorities that have issued this site's certificate,
// and of the authorities that the site trusts.
func (r *Health) authorityKeys() *treev1.AuthorityKeys {
	// Parse the chain only when the certificate has changed, and not for each report.
	cert := r.Identity.Certificate()
	if cert.Leaf != r.issuedLeaf {
		chain, err := join.ParseChain(cert.Certificate)
		if err != nil {
			chain = []*x509.Certificate{cert.Leaf}
		}
		r.issuedLeaf = cert.Leaf
		r.issuers = keyid.Issuers(chain)
	}

	return &treev1.AuthorityKeys{Issuers: r.issuers, Trusted: keyid.Subjects(r.Identity.Authorities())}
}
