package identity

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"

	"github.com/fanout-io/fanout/internal/env"
)

// This file has the TLS configurations for "open" connections, on which only the server shows a certificate. A
// joining site connects with PinnedTLS, and a site whose certificate has expired connects with OpenClientTLS.

// OpenServerTLS returns the TLS configuration of a listener that is open to clients without a valid
// certificate, such as sites that are joining. protocol is the only ALPN protocol that the listener supports.
//
// The server sends its authorities after its own certificate. So a client needs only the checksum of an
// authority's key to verify the server: see PinnedTLS.
func (s *Source) OpenServerTLS(protocol string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{protocol},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			cur := s.refreshed()
			cert := cur.cert
			cert.Certificate = slices.Clone(cert.Certificate)
			for _, ca := range cur.bundle.X509Authorities() {
				cert.Certificate = append(cert.Certificate, ca.Raw)
			}
			return &cert, nil
		},
		SessionTicketsDisabled: true,
	}
}

// PinnedTLS returns the TLS configuration of a client that has neither a certificate nor the authorities.
// Instead, the client has sums, the checksums of the trusted authorities' keys (see KeySum). These authorities
// are called pinned. The server's certificate must come from a pinned authority, and have an ID that allow
// accepts.
func PinnedTLS(protocol string, sums [][]byte, allow func(ID) error) *tls.Config {
	bundleFor := func(chain []*x509.Certificate) (*x509bundle.Bundle, error) { return pinnedBundle(chain, sums) }
	return openClientTLS(nil /* env: the machine's clock */, protocol, allow, bundleFor)
}

// OpenClientTLS returns the TLS configuration of a client that presents no certificate, because its
// certificate has expired. It verifies the server against the authorities of this Source, and the server's ID
// with allow.
func (s *Source) OpenClientTLS(protocol string, allow func(ID) error) *tls.Config {
	bundleFor := func([]*x509.Certificate) (*x509bundle.Bundle, error) { return s.refreshed().bundle, nil }
	return openClientTLS(s.files.Env, protocol, allow, bundleFor)
}

// VerifyPinned verifies the first certificate of chain, and returns its ID and trust domain. The certificate
// must come from a pinned authority (see PinnedTLS), and chain must contain that authority.
func VerifyPinned(chain []*x509.Certificate, sums [][]byte) (id ID, trustDomain string, err error) {
	bundle, err := pinnedBundle(chain, sums)
	if err != nil {
		return ID{}, "", err
	}

	// verifyPeer does not return the ID, but passes it to its callback once the certificate is verified.
	recordID := func(verified ID) error {
		id = verified
		return nil
	}
	state := tls.ConnectionState{PeerCertificates: chain}
	err = verifyPeer(nil /* env: the machine's clock */, state, bundle, recordID)
	return id, bundle.TrustDomain().Name(), err
}

// openClientTLS returns the TLS configuration of a client without a certificate. bundleFor receives the
// server's chain, and returns the authorities against which the chain is verified. e provides the clock, and
// nil means the machine's clock.
func openClientTLS(
	e *env.Env, protocol string, allow func(ID) error, bundleFor func([]*x509.Certificate) (*x509bundle.Bundle, error),
) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{protocol},
		// This disables the standard verification, which requires a host name. VerifyConnection verifies the
		// chain and the ID instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			bundle, err := bundleFor(cs.PeerCertificates)
			if err != nil {
				return fmt.Errorf("verifying peer: %w", err)
			}
			return verifyPeer(e, cs, bundle, allow)
		},
		SessionTicketsDisabled: true,
	}
}

// pinnedBundle returns the authorities in a server's chain whose keys have one of the given checksums. It
// returns an error if there are none.
func pinnedBundle(chain []*x509.Certificate, sums [][]byte) (*x509bundle.Bundle, error) {
	if len(chain) == 0 {
		return nil, fmt.Errorf("%w: it showed no certificate", ErrUntrusted)
	}

	_, name, err := CertID(chain[0])
	if err != nil {
		return nil, withIssuer(chain[0], err)
	}
	td, err := parseTrustDomain(name)
	if err != nil {
		return nil, err
	}

	bundle := x509bundle.New(td)
	var foundSums [][]byte
	for _, c := range chain[1:] {
		if !c.IsCA {
			continue
		}
		sum := KeySum(c)
		if slices.ContainsFunc(sums, func(want []byte) bool { return bytes.Equal(want, sum) }) {
			bundle.AddX509Authority(c)
		}
		foundSums = append(foundSums, sum)
	}

	if bundle.Empty() {
		return nil, fmt.Errorf("%w: its authority has another checksum: %s", ErrUntrusted, hexList(foundSums))
	}
	return bundle, nil
}

// withIssuer adds the name of the issuer to the error about a certificate without an ID. That name often
// reveals which proxy has answered in place of the agent.
func withIssuer(leaf *x509.Certificate, err error) error {
	return fmt.Errorf("%w (issued by %q)", err, clip(leaf.Issuer.String()))
}

// hexList formats checksums as a list with commas, and omits consecutive duplicates.
func hexList(sums [][]byte) string {
	var out []byte
	for i, s := range slices.CompactFunc(sums, bytes.Equal) {
		if i > 0 {
			out = append(out, ", "...)
		}
		out = hex.AppendEncode(out, s)
	}
	return string(out)
}

// verifyPeer verifies the certificate of a peer against the authorities of a bundle, and then calls allow with
// the peer's ID. If allow is nil, every ID is accepted. e provides the clock, and may be nil.
func verifyPeer(e *env.Env, cs tls.ConnectionState, bundle *x509bundle.Bundle, allow func(ID) error) error {
	if len(cs.PeerCertificates) == 0 {
		return fmt.Errorf("verifying peer: %w: it showed no certificate", ErrUntrusted)
	}

	leaf := cs.PeerCertificates[0]
	id, td, err := CertID(leaf)
	if err != nil {
		return fmt.Errorf("verifying peer: %w", withIssuer(leaf, err))
	}
	if td != bundle.TrustDomain().Name() {
		return fmt.Errorf("verifying peer %s: %w: it is of %q, we are of %q", id, ErrTrustDomain, td,
			bundle.TrustDomain().Name())
	}

	now := verificationTime(e, leaf)
	if err := checkTimes(leaf, now); err != nil {
		return fmt.Errorf("verifying peer %s: %w", id, err)
	}
	if err := verifyChain(cs.PeerCertificates, bundle, now); err != nil {
		return fmt.Errorf("verifying peer %s: %w", id, err)
	}

	if allow != nil {
		if err := allow(id); err != nil {
			return fmt.Errorf("verifying peer %s: %w", id, err)
		}
	}
	return nil
}
