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

// Protocol is what a reporter offers in the handshake (ALPN).
const Protocol = "fanout-report/1"

// The errors of a handshake.
var (
	ErrUnknownToken = errors.New("the agent does not know this token")
	ErrNoReporters  = errors.New("the server takes no tokens of reporters")
)

// ClientTLS returns the configuration of a reporter.
func (t Token) ClientTLS() *tls.Config {
	ownKey := t.reporterKey()
	agentKey := publicKey(t.agentKey())
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           []string{Protocol, keyHint(publicKey(ownKey))},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return selfSignedCertificate(ownKey) },
		// This skips only the chain. TLS still checks that the server has the key that VerifyConnection expects.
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

// ServerTLS returns the configuration of an agent. tokens returns those that are valid now.
func ServerTLS(tokens func() []*catalogv1.ReporterToken) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{Protocol},
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			for _, t := range tokens() {
				if slices.Contains(hello.SupportedProtos, keyHint(t.GetKey())) {
					return selfSignedCertificate(ed25519.NewKeyFromSeed(t.GetAgentSeed()))
				}
			}
			// Any other key tells the reporter that its token is not known. An error would arrive without a reason.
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

// Find returns the token whose key the client of a connection has shown, or nil.
func Find(tokens []*catalogv1.ReporterToken, state tls.ConnectionState) *catalogv1.ReporterToken {
	for _, t := range tokens {
		if peerHasKey(state, t.GetKey()) {
			return t
		}
	}
	return nil
}

func peerHasKey(state tls.ConnectionState, key ed25519.PublicKey) bool {
	return len(state.PeerCertificates) > 0 && key.Equal(state.PeerCertificates[0].PublicKey)
}

// keyHint tells the agent which key to show, since it shows its key first. It proves nothing. A reporter offers it as another
// protocol, which leaves the server name to proxies that route by it.
func keyHint(key []byte) string {
	sum := sha256.Sum256(key)
	return fmt.Sprintf("token/%x", sum[:16])
}

// selfSignedCertificate wraps a key, as TLS requires. Nobody reads its other fields.
func selfSignedCertificate(key ed25519.PrivateKey) (*tls.Certificate, error) {
	empty := &x509.Certificate{}
	der, err := x509.CreateCertificate(rand.Reader, empty, empty, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
