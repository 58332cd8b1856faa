package peers

import (
	"crypto/tls"
	"errors"
	"fmt"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/pkg/identity"
)

// UnrelatedError means that the agent at an address belongs neither to the own group nor to one above it.
type UnrelatedError struct {
	Peer  identity.ID
	Group string // the own one
}

func (e *UnrelatedError) Error() string {
	return fmt.Sprintf("%s is neither of group %s nor of one above it", e.Peer, e.Group)
}

// connectionFailure returns why the connection for a call failed. It is nil if it didn't, or if the cause is unknown.
func connectionFailure(err error) error {
	var call *callerr.Error
	if !errors.As(err, &call) {
		return nil
	}
	return call.Cause()
}

// RefusedPeer returns the agent at an address if the connection to it failed because of its group, or nil.
func RefusedPeer(err error) *treev1.IdentifyResponse {
	var unrelated *UnrelatedError
	if !errors.As(connectionFailure(err), &unrelated) || unrelated.Peer.Site == "" {
		return nil
	}
	return &treev1.IdentifyResponse{Group: unrelated.Peer.Group, Site: unrelated.Peer.Site}
}

func matchError(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// handshakeFailures explains handshakes that fail though the other side answers. Neither to start an agent nor to fix the
// network helps then.
var handshakeFailures = []struct {
	is          func(error) bool
	detail, fix string
}{
	{matchError(identity.ErrUntrusted), "the agent there has a certificate from an authority that is not trusted here",
		"compare the files of tls.ca here and there: each needs the authority of the other's certificate " +
			"(docs/security.md); or correct the address, if it belongs to another fabric"},
	{matchError(identity.ErrTrustDomain), "the agent there has a certificate of another trust domain",
		"correct the address, or issue a certificate of this fabric's trust domain there (docs/security.md)"},
	{matchError(identity.ErrExpired), "the certificate of the agent there has expired, by the clock here",
		"replace the file in tls.cert of that agent by a new certificate; the agent reads it again by itself"},
	{matchError(identity.ErrNotYetValid), "the certificate of the agent there is not valid yet, by the clock here",
		"synchronise the clocks of both machines with NTP"},
	{callerr.Terminated, callerr.TerminatedText, callerr.TerminatedFix},
	{func(err error) bool { return errors.As(err, new(tls.RecordHeaderError)) }, "the server there does not speak TLS",
		"correct the address, if it is not the fabric.listen of an agent; or set tls in the configuration of that agent"},
	{matchError(callerr.ErrProtocol), "the server there is not an agent",
		"correct the address: it must lead to the fabric.listen of an agent"},
	{callerr.CertificateRefused, "the agent there refuses the certificate of this site",
		"check whether this site's certificate has expired or was revoked, and whether its authority is in the file of tls.ca there"},
}

// ExplainHandshake explains why the connection to an agent that answers failed, and the fix. It returns "" if there
// is no answer, as far as is known.
func ExplainHandshake(err error) (detail, fix string) {
	cause := connectionFailure(err)
	for _, h := range handshakeFailures {
		if cause != nil && h.is(cause) {
			return h.detail, h.fix
		}
	}
	return "", ""
}
