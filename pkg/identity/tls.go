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
		// VerifyConnection verifies the chain, with the authorities current at that time.
		ClientAuth: tls.RequireAnyClientCert,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return &s.current().cert, nil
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
			return &s.current().cert, nil
		},
		// Disables only the check of host names; VerifyConnection verifies the chain, also on resumption.
		InsecureSkipVerify:     true,
		VerifyConnection:       func(cs tls.ConnectionState) error { return s.verify(cs, allow) },
		SessionTicketsDisabled: true,
	}
}

func (s *Source) verify(cs tls.ConnectionState, allow func(ID) error) error {
	if err := verifyPeer(s.files.Env, cs, s.current().bundle, allow); err != nil {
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

// PeerCertificate returns the certificate of the peer of a gRPC call as well: see PeerID.
func PeerCertificate(ctx context.Context) (ID, *x509.Certificate, bool) {
	id, chain, ok := PeerChain(ctx)
	if !ok {
		return ID{}, nil, false
	}
	return id, chain[0], true
}

// PeerChain returns what the peer of a gRPC call showed after its certificate, too: see PeerID.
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
