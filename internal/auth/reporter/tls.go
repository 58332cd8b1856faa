package reporter

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A reporter and an agent authenticate each other with a token, and without a CA. Two key pairs are derived from
// the token: the reporter's key and the agent's key. Each side presents its key in a self-signed certificate, and
// checks that the other side presents the other key. The agent does not have the token itself. Its
// catalogv1.ReporterToken has the reporter's public key (Key), and the seed of the agent's key (AgentSeed).

// Protocol is the TLS protocol (ALPN) that a reporter offers in the handshake.
const Protocol = "fanout-report/1"

// These errors end a handshake between a reporter and an agent.
var (
	ErrUnknownToken = errors.New("the agent does not know this token")
	ErrNoReporters  = errors.New("the server takes no tokens of reporters")
)

// ClientTLS returns the TLS configuration with which a reporter connects to an agent. It accepts only a server
// that has the agent's key of this token.
func (t Token) ClientTLS() *tls.Config {
	ownKey := t.reporterKey()
	agentKey := publicKey(t.agentKey())

	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{Protocol, keyHint(publicKey(ownKey))},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return selfSignedCertificate(ownKey)
		},
		// This skips only the verification of the certificate chain. TLS still checks that the server has the
		// private key of its certificate, and VerifyConnection checks that this is the expected key.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if state.NegotiatedProtocol != Protocol {
				return ErrNoReporters
			}
			if !peerHasKey(state, agentKey) {
				return ErrUnknownToken
			}
			return nil
		},
	}
}

// ServerTLS returns the TLS configuration with which an agent accepts reporters. tokens returns the tokens
// that are currently valid, and is called during each handshake.
func ServerTLS(tokens func() []*catalogv1.ReporterToken) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{Protocol},
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert, // VerifyConnection checks the key in it
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			for _, t := range tokens() {
				if slices.Contains(hello.SupportedProtos, keyHint(t.GetKey())) {
					return selfSignedCertificate(ed25519.NewKeyFromSeed(t.GetAgentSeed()))
				}
			}

			// No token matches. Present a random key, from which the reporter concludes that its token is
			// unknown. An error returned here would reach the reporter without its reason.
			return selfSignedCertificate(NewToken().agentKey())
		},
		VerifyConnection: func(state tls.ConnectionState) error {
			if Find(tokens(), state) == nil {
				return ErrUnknownToken
			}
			return nil
		},
	}
}

// Find returns the token whose key the client of a connection has presented, or nil if there is none.
func Find(tokens []*catalogv1.ReporterToken, state tls.ConnectionState) *catalogv1.ReporterToken {
	for _, t := range tokens {
		if peerHasKey(state, t.GetKey()) {
			return t
		}
	}
	return nil
}

// peerHasKey reports whether the certificate that the peer presented contains the given public key.
func peerHasKey(state tls.ConnectionState, key ed25519.PublicKey) bool {
	return len(state.PeerCertificates) > 0 && key.Equal(state.PeerCertificates[0].PublicKey)
}

// keyHint returns a short name for the public key of a reporter. In TLS the server presents its key first, so
// the agent needs this hint to choose the right token. The hint proves nothing.
//
// A reporter sends the hint as an additional ALPN protocol. That leaves the server name (SNI) free for proxies
// that route by it.
func keyHint(key []byte) string {
	sum := sha256.Sum256(key)
	return fmt.Sprintf("token/%x", sum[:16])
}

// selfSignedCertificate wraps a key in a certificate, as TLS requires. The other fields of the certificate
// stay empty, since the peer checks only the key.
func selfSignedCertificate(key ed25519.PrivateKey) (*tls.Certificate, error) {
	empty := &x509.Certificate{}
	der, err := x509.CreateCertificate(rand.Reader, empty, empty, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
