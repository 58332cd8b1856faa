package identity

import (
	"crypto/tls"
	"fmt"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
)

// LoginServerTLS returns the TLS configuration of a listener whose clients log in instead of presenting a
// certificate.
func (s *Source) LoginServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return &s.refreshed().cert, nil
		},
		SessionTicketsDisabled: true,
	}
}

// LoginClientTLS returns the TLS configuration of a client that logs in instead of presenting a certificate.
//
// The server's certificate must come from an authority in caFile, and have an ID of the trust domain that
// allow accepts. The client offers only the given ALPN protocol. If the server does not select it, the
// handshake fails with ErrNoLogin.
func LoginClientTLS(caFile, trustDomain, protocol string, allow func(ID) error) (*tls.Config, error) {
	td, err := parseTrustDomain(trustDomain)
	if err != nil {
		return nil, err
	}

	pem, err := readPEM("CA", caFile)
	if err != nil {
		return nil, err
	}
	roots, err := parseCerts(pem)
	if err != nil {
		return nil, fmt.Errorf("loading identity: CA %s: %w", caFile, err)
	}
	bundle := x509bundle.FromX509Authorities(td, roots)

	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{protocol},
		// This disables only the check of host names. VerifyConnection verifies the chain.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			if err := verifyPeer(nil, cs, bundle, allow); err != nil {
				return err
			}
			if cs.NegotiatedProtocol != protocol {
				return ErrNoLogin
			}
			return nil
		},
		SessionTicketsDisabled: true,
	}, nil
}
