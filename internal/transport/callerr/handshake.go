package callerr

import (
	"errors"
	"net"
	"reflect"
	"slices"

	"github.com/fanout-io/fanout/internal/auth/peerid"
)

// HandshakeError is the cause of a call whose TLS handshake has failed.
type HandshakeError struct{ Err error }

func (e *HandshakeError) Error() string { return "TLS handshake: " + e.Err.Error() }

// Unwrap returns the error of the handshake.
func (e *HandshakeError) Unwrap() error { return e.Err }

// These are the numbers of TLS alerts, from RFC 8446, section 6.
const (
	alertBadCertificate         = 42
	alertUnsupportedCertificate = 43
	alertCertificateRevoked     = 44
	alertCertificateExpired     = 45
	alertCertificateUnknown     = 46
	alertUnknownCA              = 48
	alertProtocolVersion        = 70
	alertUnrecognizedName       = 112
	alertCertificateRequired    = 116
	alertNoApplicationProtocol  = 120
)

// IsCertificateRefused reports whether the server has refused the client certificate, or has required one that was
// not sent.
func IsCertificateRefused(err error) bool {
	return isAlert(err, alertBadCertificate, alertUnsupportedCertificate, alertCertificateRevoked,
		alertCertificateExpired, alertCertificateUnknown, alertUnknownCA, alertCertificateRequired)
}

// TerminatedText and TerminatedFix are the explanation and the fix for an error for which
// IsTerminatedByProxy returns true.
const (
	TerminatedText = "the TLS server there is not an agent; probably an ingress, load balancer or proxy on the way terminates TLS"
	TerminatedFix  = "let it pass TLS through to fabric.listen of the agent (docs/install/planning.md#networks); if there is none, correct the address"
)

// IsTerminatedByProxy reports whether a handshake failed because the TLS server is not an agent, which suggests
// that a proxy terminates TLS. Such a server presents a certificate without a fanout ID, or refuses a handshake
// that all agents accept.
func IsTerminatedByProxy(err error) bool {
	if !errors.As(err, new(*HandshakeError)) {
		return false
	}
	return errors.Is(err, peerid.ErrInvalid) ||
		isAlert(err, alertProtocolVersion, alertUnrecognizedName, alertNoApplicationProtocol)
}

// isAlert reports whether err is one of the given TLS alerts, sent by the server.
func isAlert(err error, alerts ...uint64) bool {
	var remote *net.OpError
	if !errors.As(err, &remote) || remote.Op != "remote error" {
		return false
	}
	alert := reflect.ValueOf(remote.Err) // crypto/tls does not export the type of this error.
	return alert.Kind() == reflect.Uint8 && slices.Contains(alerts, alert.Uint())
}
