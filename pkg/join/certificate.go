package join

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/pkg/identity"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// issuedCertificate is the verified certificate from the response to a join request.
type issuedCertificate struct {
	chain       []*x509.Certificate // the certificate, followed by the intermediate authorities
	received    []*x509.Certificate // all authorities in the response
	trusted     []*x509.Certificate // the received authorities that are pinned, or that a pinned one has signed
	trustDomain string
}

// verifyCertificate verifies the certificate in a response, and returns it. The certificate must be for the
// identity want and for key, and come from a pinned authority, which is one whose checksum is in
// e.Authorities.
func (e *Enrollment) verifyCertificate(
	res *joinv1.JoinResponse, want identity.ID, key crypto.Signer,
) (*issuedCertificate, error) {
	chain, err := ParseChain(res.GetChain())
	if err != nil {
		return nil, fmt.Errorf("reading the certificate: %w", err)
	}
	received, err := ParseChain(res.GetAuthorities())
	if err != nil {
		return nil, fmt.Errorf("reading the authorities: %w", err)
	}

	// The response has passed through other agents, so it is accepted only if a pinned authority signed the
	// certificate.
	id, trustDomain, err := identity.VerifyPinned(slices.Concat(chain, received), e.Authorities)
	if err != nil {
		return nil, fmt.Errorf("the certificate in the answer can't be used: %w", err)
	}
	if id != want {
		return nil, fmt.Errorf("the certificate in the answer is for %s, not for %s", id, want)
	}
	ownKey, ok := key.Public().(*ecdsa.PublicKey)
	if !ok || !ownKey.Equal(chain[0].PublicKey) {
		return nil, errors.New("the certificate in the answer is for another key")
	}

	pinned := slices.DeleteFunc(slices.Clone(received), func(c *x509.Certificate) bool { return !e.isPinned(c) })
	return &issuedCertificate{
		chain:       chain,
		received:    received,
		trusted:     identity.Adopt(received, pinned),
		trustDomain: trustDomain,
	}, nil
}

// isPinned reports whether the checksum of an authority's key is in e.Authorities.
func (e *Enrollment) isPinned(ca *x509.Certificate) bool {
	return slices.ContainsFunc(e.Authorities, func(sum []byte) bool { return bytes.Equal(sum, identity.KeySum(ca)) })
}

// write writes the trusted authorities and the certificate to their files in dir.
func (c *issuedCertificate) write(dir string) error {
	caFile := filepath.Join(dir, identity.CACertFile)
	if err := atomicfile.Replace(caFile, identity.EncodePEM(c.trusted), 0o600); err != nil {
		return err
	}
	return atomicfile.Replace(filepath.Join(dir, identity.CertFile), identity.EncodePEM(c.chain), 0o600)
}

// checkDirOwner returns an error if dir contains a certificate for an identity other than want.
func checkDirOwner(dir string, want identity.ID) error {
	certs, err := serving.ReadCertificates(filepath.Join(dir, identity.CertFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if len(certs) == 0 {
		return nil
	}

	id, _, err := identity.CertID(certs[0])
	if err != nil || id != want {
		return fmt.Errorf("%s has the certificate of %s, which is not overwritten",
			dir, cmp.Or(id.String(), "something else"))
	}
	return nil
}
