package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// ServerTLS returns the configuration of a listener. It requires TLS 1.3 and a client certificate of the
// trust domain with the ID of a site or user. The caller then uses PeerID to decide what the client may do.
func (s *Source) ServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		// VerifyConnection verifies the chain, against the authorities that are current at the time of the
		// handshake.
		ClientAuth: tls.RequireAnyClientCert,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return &s.refreshed().cert, nil
		},
		VerifyConnection:       func(cs tls.ConnectionState) error { return s.verify(cs, nil) },
		SessionTicketsDisabled: true, // each connection authenticates again
	}
}

// ClientTLS returns the configuration of a client. The server must have a certificate of the trust domain
// with an ID that allow accepts; if allow is nil, every site or user is accepted. Host names are not checked.
func (s *Source) ClientTLS(allow func(ID) error) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &s.refreshed().cert, nil
		},
		// This disables only the check of host names. VerifyConnection verifies the chain, also when a session
		// is resumed.
		InsecureSkipVerify:     true,
		VerifyConnection:       func(cs tls.ConnectionState) error { return s.verify(cs, allow) },
		SessionTicketsDisabled: true,
	}
}

// ClientTLSAllowingRevoked is like ClientTLS, but does not apply the function that was set with Refuse. So the
// server may have a revoked certificate. The client must send it no secrets, and must not act on its answers.
func (s *Source) ClientTLSAllowingRevoked(allow func(ID) error) *tls.Config {
	conf := s.ClientTLS(allow)
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		return verifyPeer(s.files.Env, cs, s.refreshed().bundle, allow)
	}
	return conf
}

// verify verifies a peer's certificate against the current authorities, checks its ID with allow, which may be
// nil, and applies the function that was set with Refuse.
func (s *Source) verify(cs tls.ConnectionState, allow func(ID) error) error {
	if err := verifyPeer(s.files.Env, cs, s.refreshed().bundle, allow); err != nil {
		return err
	}
	return s.checkRefused(cs)
}

// Verify returns the identity of the peer of a TLS connection after verifying its certificate. It is for
// listeners that ask for a certificate but do not require one.
func (s *Source) Verify(cs tls.ConnectionState) (ID, error) {
	if err := s.verify(cs, nil); err != nil {
		return ID{}, err
	}
	return ConnID(cs)
}

// PeerID returns the identity of the peer of a gRPC call. It returns false without TLS, for example on the
// local socket. The connection must use ServerTLS or ClientTLS, which have verified the certificate.
func PeerID(ctx context.Context) (ID, bool) {
	id, _, ok := PeerCertificate(ctx)
	return id, ok
}

// PeerCertificate is like PeerID, but also returns the peer's certificate.
func PeerCertificate(ctx context.Context) (ID, *x509.Certificate, bool) {
	id, chain, ok := PeerChain(ctx)
	if !ok {
		return ID{}, nil, false
	}
	return id, chain[0], true
}

// PeerChain is like PeerID, but also returns all certificates that the peer presented, beginning with its own.
func PeerChain(ctx context.Context) (ID, []*x509.Certificate, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ID{}, nil, false
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return ID{}, nil, false
	}

	id, err := ConnID(info.State)
	if err != nil {
		return ID{}, nil, false
	}
	return id, info.State.PeerCertificates, true
}

// ConnID returns the identity of the peer of a TLS connection that uses ServerTLS or ClientTLS, after the
// handshake.
func ConnID(cs tls.ConnectionState) (ID, error) {
	if !cs.HandshakeComplete || len(cs.PeerCertificates) == 0 {
		return ID{}, errors.New("reading peer's identity: there was no handshake with a certificate")
	}
	id, _, err := CertID(cs.PeerCertificates[0])
	return id, err
}
