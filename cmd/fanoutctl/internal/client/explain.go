package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/proxydial"
	"github.com/fanout-io/fanout/pkg/identity"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// errNotLoopback means that a connection without TLS has reached another machine.
var errNotLoopback = errors.New("not a loopback address")

// IsUnavailable reports whether err has the gRPC code UNAVAILABLE. The connection was then lost or has failed,
// or the agent can't answer now, so a retry may help.
func IsUnavailable(err error) bool { return status.Code(unwrapStatus(err)) == codes.Unavailable }

// unwrapStatus returns the gRPC error that an advice.Error wraps. It returns any other error unchanged.
func unwrapStatus(err error) error {
	var adviceErr *advice.Error
	if errors.As(err, &adviceErr) && adviceErr.Err != nil {
		return adviceErr.Err
	}
	return err
}

// Explain converts the gRPC error of a call to an advice.Error, which describes what has happened and what the
// user can do. Other errors, and those that are explained already, are returned unchanged.
func (c *Client) Explain(err error) error {
	var adviceErr *advice.Error
	if err == nil || errors.As(err, &adviceErr) {
		return err
	}
	callStatus, ok := status.FromError(err)
	if !ok {
		return err
	}

	// The error may come from a member other than the current one.
	target := c.currentMember()
	if failed, ok := errors.AsType[*memberError](err); ok {
		target = failed.member
		err = failed.error
	}
	return c.explainStatus(target, callStatus, err)
}

// explainStatus explains err, the error of a call to target, by its gRPC status.
func (c *Client) explainStatus(target *member, callStatus *status.Status, err error) error {
	server := target.addr.String()
	message := screen.Clean(callStatus.Message())
	advise := func(what, hint string) error { return &advice.Error{What: what, Hint: hint, Err: err} }

	// The agent may have attached its condition (Trouble) and a fix for it (Mend). Such a fix is better than the
	// general hints below.
	for _, detail := range callStatus.Details() {
		if condition, ok := detail.(*treev1.Trouble); ok && condition.GetMend() != "" {
			return advise(message, "What to do: "+screen.Clean(condition.GetMend()))
		}
	}

	switch callStatus.Code() {
	case codes.Unavailable:
		return target.explainUnavailable(server, err)
	case codes.Canceled:
		return &advice.Error{
			What: "the agent at " + server + " canceled the request: " + message,
			Err:  errors.Join(context.Canceled, err),
		}
	case codes.DeadlineExceeded:
		return &advice.Error{
			What: "the agent at " + server + " timed out: " + message,
			Err:  errors.Join(context.DeadlineExceeded, err),
		}
	case codes.Unimplemented:
		return advise("the agent at "+server+" does not support this command: "+message,
			"It may be older than fanoutctl; to compare the versions, run: fanoutctl version")
	case codes.Unauthenticated:
		if c.cfg.Reporter != "" {
			return advise(message, unknownTokenHint)
		}
		if c.cfg.Login != nil {
			return advise(message, "Run: fanoutctl login")
		}
		return advise("the agent at "+server+" requires a client certificate: "+message,
			"Set --tls-cert, --tls-key and --tls-ca.")
	case codes.PermissionDenied:
		return advise("permission denied: "+message,
			"Use the certificate of a user who has this permission, or ask an administrator of the fabric.")
	case codes.ResourceExhausted:
		return advise("the agent at "+server+" refused the request because a limit is reached: "+message, "" /* hint */)
	case codes.NotFound, codes.FailedPrecondition, codes.InvalidArgument, codes.AlreadyExists, codes.Aborted,
		codes.OutOfRange:
		return advise(message, "" /* hint */) // the agent's message already includes what to do
	}
	return advise("the agent at "+server+" failed ("+callStatus.Code().String()+"): "+message, "Check its log.")
}

// explainUnavailable explains an error with the code UNAVAILABLE: either the agent can't answer now, or the
// connection has failed. server is the member's address as the user sees it.
func (m *member) explainUnavailable(server string, err error) error {
	f := unavailableCall{member: m, server: server, err: err, message: screen.Clean(wording.Of(err))}

	callErr, hasDetails := errors.AsType[*callerr.Error](err)
	if !hasDetails || hasConnected(callErr) {
		// Nothing suggests that connecting has failed, so assume that the agent just can't answer now.
		// "Root" in the hint means the leader.
		return f.advise("the agent at "+server+" can't answer now: "+f.message,
			"It may be starting or stopping, or its group may have no root. Try again, or run: fanoutctl tree\n"+
				"If machines are lost, see docs/fix/emergencies.md.")
	}

	// A cause may match several explanations, so the more specific ones come first.
	cause := callErr.Cause()
	if explanation := f.explainRefusal(cause); explanation != nil {
		return explanation
	}
	if explanation := f.explainWrongResponse(cause); explanation != nil {
		return explanation
	}
	if explanation := f.explainTLSFailure(cause); explanation != nil {
		return explanation
	}
	return f.explainDialFailure(cause)
}

// hasConnected reports whether a failed call got as far as a working connection. That is so if the agent has
// answered, or if the connection was lost during the call.
func hasConnected(callErr *callerr.Error) bool {
	return callErr.WasAnswered() || errors.Is(callErr.Cause(), callerr.ErrLost)
}

// unavailableCall holds what the explanations of a call with the code UNAVAILABLE have in common.
type unavailableCall struct {
	member  *member
	server  string // the member's address as the user sees it
	err     error  // the error of the call
	message string // the text of err, cleaned for display
}

// advise returns an explanation that wraps the error of the call.
func (f unavailableCall) advise(what, hint string) error {
	return &advice.Error{What: what, Hint: hint, Err: f.err}
}

// explainRefusal explains that the agent has refused the token, that the client has refused the agent, or that
// the HTTP proxy has failed. It returns nil for other causes.
func (f unavailableCall) explainRefusal(cause error) error {
	var otherAgent *userconf.OtherAgentError
	var otherGroup *otherGroupError

	switch {
	case errors.Is(cause, reporter.ErrUnknownToken):
		return f.advise("the agent at "+f.server+" does not know this token", unknownTokenHint)
	case errors.Is(cause, reporter.ErrNoReporters):
		return f.advise(f.server+" takes no tokens of reporters",
			"Upgrade its agent. If a proxy is in front of it, that must pass TLS through.")
	case errors.As(cause, &otherGroup):
		return f.advise(otherGroup.Error(), "All addresses must be those of one group's members.")
	case errors.As(cause, &otherAgent):
		return f.advise(otherAgent.Error(), otherAgent.Fix())
	case errors.Is(cause, proxydial.ErrProxy):
		return f.advise("can't reach the agent at "+f.server+": "+f.message,
			"Check the address, and HTTPS_PROXY and NO_PROXY. The proxy must allow CONNECT to that port.")
	}
	return nil
}

// explainWrongResponse explains that the server has accepted the connection, but has not responded like an
// agent. It returns nil for other causes.
func (f unavailableCall) explainWrongResponse(cause error) error {
	isTCP := f.member.addr.Socket == ""
	isPlaintextTCP := isTCP && f.member.cfg.isPlaintext()
	wasClosed := errors.Is(cause, callerr.ErrClosed)
	isWrongProtocol := errors.Is(cause, callerr.ErrProtocol)
	mayRequireTLS := isPlaintextTCP && (wasClosed || isWrongProtocol)

	switch {
	case mayRequireTLS && f.member.speaksTLS():
		return f.advise("the agent at "+f.server+" requires TLS",
			"Set --tls-cert, --tls-key and --tls-ca, or use a context that has them (fanoutctl config set).")
	case errors.Is(cause, callerr.ErrSilent):
		return f.advise(
			fmt.Sprintf("%s accepts connections, but did not respond like an agent within %s", f.server, f.member.cfg.ConnectTimeout),
			"Check that this is the fabric.listen address of fanoutd. If it is, fanoutd may be stuck.")
	case wasClosed && isTCP:
		return f.advise(f.server+" accepts connections but closes them without a response",
			"The agent, or the agent behind a proxy at that address, may be down or starting. Or another program uses that address.")
	case isWrongProtocol:
		return f.advise(f.server+" is not a fanout agent", "Check that this is the fabric.listen address of fanoutd.")
	}
	return nil
}

// explainTLSFailure explains why the TLS handshake has failed. It returns nil for other causes.
func (f unavailableCall) explainTLSFailure(cause error) error {
	_, isHandshakeError := errors.AsType[*callerr.HandshakeError](cause)

	switch {
	case errors.Is(cause, identity.ErrNoLogin):
		return f.advise("the agent at "+f.server+" takes no logins",
			"Set oidc in its configuration, or use a certificate: --tls-cert and --tls-key.")
	case callerr.IsCertificateRefused(cause):
		return f.advise("the agent at "+f.server+" rejected your certificate",
			"The certificate in --tls-cert was revoked, or has ended, or is not from the agent's certificate authority and trust domain. An administrator can give you another one with 'fanoutctl token create --user NAME', or from the files of the CA: fanoutctl ca issue")
	case callerr.IsTerminatedByProxy(cause):
		return f.advise("can't reach the agent at "+f.server+": "+f.message, "What to do: "+callerr.TerminatedFix)
	case isHandshakeError && isUntrustedCertificate(cause):
		return f.advise("the agent at "+f.server+" is not trusted: "+f.message,
			"Check --tls-ca and --trust-domain, and the agent's certificate.")
	case isHandshakeError:
		return f.advise("TLS handshake with "+f.server+" failed: "+f.message,
			"The agent may not use TLS, or another program uses that address.")
	}
	return nil
}

// explainDialFailure explains why no connection was established. It has a general explanation for any cause that
// it does not know.
func (f unavailableCall) explainDialFailure(cause error) error {
	isSocket := f.member.addr.Socket != ""
	var dnsErr *net.DNSError

	switch {
	case errors.Is(cause, fs.ErrNotExist) && isSocket:
		return f.advise("can't reach the agent at "+f.server+": the socket does not exist",
			"Check that fanoutd is running on this machine."+readyCheckHint+
				" To use another agent, set --server HOST:PORT or unix:PATH, or run: fanoutctl config use NAME")
	case errors.Is(cause, fs.ErrPermission) && isSocket:
		return f.advise("can't reach the agent at "+f.server+": permission denied",
			"Only root, the user of fanoutd and the members of fabric.socketGroup may use its socket. Run the command with sudo, or use --server HOST:PORT with a certificate.")
	case errors.Is(cause, syscall.ECONNREFUSED):
		return f.advise("can't reach the agent at "+f.server+": connection refused",
			"Check that fanoutd is running there and that this is its fabric.listen address."+readyCheckHint)
	case errors.As(cause, &dnsErr):
		return f.advise("can't reach the agent at "+f.server+": "+f.message,
			"Check the host name in --server, or use an IP address.")
	case isTimeout(cause):
		return f.advise(fmt.Sprintf("can't reach the agent at %s: no response within %s", f.server, f.member.cfg.ConnectTimeout),
			"Check the address, and that no firewall blocks the connection.")
	case errors.Is(cause, errNotLoopback):
		return &advice.Error{
			What:  cause.Error(),
			Hint:  "fanoutctl connects to other machines only with TLS: set --tls-cert, --tls-key and --tls-ca.",
			Usage: true,
			Err:   f.err,
		}
	}
	return f.advise("can't reach the agent at "+f.server+": "+f.message,
		"Check that fanoutd is running there and that no other program uses that address.")
}

// isUntrustedCertificate reports whether err means that this client has rejected the agent's certificate.
func isUntrustedCertificate(err error) bool {
	return errors.Is(err, identity.ErrUntrusted) ||
		errors.Is(err, identity.ErrTrustDomain) ||
		errors.Is(err, identity.ErrExpired)
}

// speaksTLS opens a new connection, sends only a TLS handshake, and reports whether the server responds with TLS.
// This tells two cases apart that look the same without TLS: an agent that requires TLS closes the connection,
// and so does a proxy whose agent is down.
func (m *member) speaksTLS() bool {
	ctx, cancel := context.WithTimeout(context.Background(), tlsCheckTimeout)
	defer cancel()

	raw, err := m.dialOnce(ctx)
	if err != nil {
		return false
	}
	defer raw.Close()

	// The certificate doesn't matter, because no data is sent.
	conn := tls.Client(raw, &tls.Config{
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
		NextProtos:         []string{"h2"},
	})
	err = conn.HandshakeContext(ctx)

	// A server that rejects the handshake with an alert speaks TLS, too.
	var alert tls.AlertError
	if err == nil || errors.As(err, &alert) {
		return true
	}
	// Package tls reports an alert that it has received in this form.
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "remote error"
}

func isTimeout(err error) bool {
	var n net.Error
	return errors.As(err, &n) && n.Timeout()
}

// readyCheckHint is appended to the hint for an agent that does not listen, since the agent may still be
// starting.
const readyCheckHint = " If it runs, 'fanoutd --config FILE --ready' says what it waits for."

// unknownTokenHint is the hint for a reporter whose token the agent has rejected.
const unknownTokenHint = "It was deleted, or is for another group, or the group has lost its data. Compare it with " +
	"reporter.tokenFile of the agent, or create a new one: fanoutctl token create --reporter NAME --group GROUP"
