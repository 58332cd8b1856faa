package peers

import (
	"crypto/tls"
	"errors"
	"fmt"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/pkg/identity"
)

// UnrelatedError means that the agent at an address belongs neither to this site's group nor to a group above
// it.
type UnrelatedError struct {
	Peer  identity.ID // the identity that the other side presented
	Group string      // the group of this site
}

func (e *UnrelatedError) Error() string {
	return fmt.Sprintf("%s is neither of group %s nor of one above it", e.Peer, e.Group)
}

// connectionFailure returns the reason why the connection for a call failed, given the error of the call. It
// returns nil if the connection did not fail, or if the reason is unknown.
func connectionFailure(err error) error {
	var call *callerr.Error
	if !errors.As(err, &call) {
		return nil
	}
	return call.Cause()
}

// RefusedPeer returns the group and site of the agent that was called, if err means that this site refused the
// connection because of that agent's group. Otherwise it returns nil.
func RefusedPeer(err error) *treev1.IdentifyResponse {
	var unrelated *UnrelatedError
	if !errors.As(connectionFailure(err), &unrelated) {
		return nil
	}
	if unrelated.Peer.Site == "" {
		return nil // The certificate was not an agent's.
	}
	return &treev1.IdentifyResponse{Group: unrelated.Peer.Group, Site: unrelated.Peer.Site}
}

// wraps returns a function that reports whether an error wraps target.
func wraps(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// isNotTLS reports whether the other side answered a handshake with something other than TLS.
func isNotTLS(err error) bool { return errors.As(err, new(tls.RecordHeaderError)) }

// handshakeFailures lists the ways in which a handshake can fail although the other side answers, each with an
// explanation and a fix. In these cases it does not help to start an agent or to repair the network.
var handshakeFailures = []struct {
	matches     func(error) bool
	detail, fix string
}{
	{wraps(identity.ErrUntrusted), "the agent there has a certificate from an authority that is not trusted here",
		"compare the files of tls.ca here and there: each needs the authority of the other's certificate " +
			"(docs/operate/security.md); or correct the address, if it belongs to another fabric"},
	{wraps(identity.ErrTrustDomain), "the agent there has a certificate of another trust domain",
		"correct the address, or issue a certificate of this fabric's trust domain there (docs/operate/security.md)"},
	{wraps(identity.ErrExpired), "the certificate of the agent there has expired, by the clock here",
		"replace the file in tls.cert of that agent by a new certificate; the agent reads it again by itself"},
	{wraps(identity.ErrNotYetValid), "the certificate of the agent there is not valid yet, by the clock here",
		"synchronise the clocks of both machines with NTP"},
	{callerr.IsTerminatedByProxy, callerr.TerminatedText, callerr.TerminatedFix},
	{isNotTLS, "the server there does not speak TLS",
		"correct the address, if it is not the fabric.listen of an agent; or set tls in the configuration of that agent"},
	{wraps(callerr.ErrProtocol), "the server there is not an agent",
		"correct the address: it must lead to the fabric.listen of an agent"},
	{callerr.IsCertificateRefused, "the agent there refuses the certificate of this site",
		"check whether this site's certificate has expired or was revoked, and whether its authority is in the file of tls.ca there"},
}

// ExplainHandshake returns the explanation and the fix for a call that failed in the handshake, although the
// other side answered. It returns empty strings if err does not show that the other side has answered.
func ExplainHandshake(err error) (detail, fix string) {
	cause := connectionFailure(err)
	if cause == nil {
		return "", ""
	}
	for _, failure := range handshakeFailures {
		if failure.matches(cause) {
			return failure.detail, failure.fix
		}
	}
	return "", ""
}
