package join

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/pkg/identity"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

const (
	// Protocol is the TLS protocol (ALPN) of sites without a valid certificate.
	Protocol = "fanout-join"
	// AskTimeout limits one request to one agent. It allows for the agent forwarding the request through
	// several groups.
	AskTimeout = 20 * time.Second
)

// ErrNoAnswer means that no agent could answer a request. A later attempt may succeed.
var ErrNoAnswer = errors.New("no agent can answer now")

// Dialer opens a connection to an address.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// orDirect returns dial or, if that is nil, a dialer that connects directly.
func orDirect(dial Dialer) Dialer {
	if dial != nil {
		return dial
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		return env.Real().Dial(ctx, "tcp", addr)
	}
}

// Ask connects to the join service at addr without presenting a certificate, and runs call with a timeout of
// AskTimeout. conf comes from identity.PinnedTLS or Source.OpenClientTLS. If dial is nil, Ask connects
// directly.
func Ask[Res any](
	ctx context.Context, dial Dialer, addr string, conf *tls.Config,
	call func(context.Context, joinv1.JoinServiceClient) (*Res, error),
) (*Res, error) {
	options := append(callerr.Options(orDirect(dial), credentials.NewTLS(conf)), grpc.WithDisableServiceConfig())
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	ctx, cancel := context.WithTimeout(ctx, AskTimeout)
	defer cancel()
	return call(ctx, joinv1.NewJoinServiceClient(conn))
}

// Transient reports whether a request that failed with err may succeed at another agent, or at the same agent
// later.
func Transient(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Unimplemented, codes.Canceled,
		codes.Aborted, codes.Unauthenticated:
		return true
	}
	return false
}

// Related returns a function that accepts only the IDs of sites in the given group or in a group above it.
func Related(group string) func(identity.ID) error {
	return func(id identity.ID) error {
		if !id.IsSite() || !grouppath.Within(group, id.Group) {
			return fmt.Errorf("%s is not a site of %s or of a group above it", id, group)
		}
		return nil
	}
}

// isUntrusted reports whether a call failed because the server's certificate is not from a trusted authority.
func isUntrusted(err error) bool {
	var callErr *callerr.Error
	return errors.As(err, &callErr) && errors.Is(callErr.Cause(), identity.ErrUntrusted)
}

// Apply applies for a certificate: it sends the join request of a new site to the agents at addrs, one after
// another, and returns the first response. sums are the checksums of the keys of the authorities that the site
// trusts. The agent must belong to the site's group or to a group above it.
//
// An error that is not Transient ends the attempts. If all attempts fail with Transient errors, the result
// wraps ErrNoAnswer, so that the caller may try again later. It does not wrap ErrNoAnswer if addrs is empty,
// or if no agent's authority matches sums.
func Apply(
	ctx context.Context, dial Dialer, addrs []string, sums [][]byte, group string, req *joinv1.JoinRequest,
) (*joinv1.JoinResponse, error) {
	res, _, err := sendRequest(ctx, dial, addrs, sums, Related(group), req)
	return res, err
}

// sendRequest implements Apply, and also returns the agent that answered. accept checks the ID of each agent.
func sendRequest(
	ctx context.Context, dial Dialer, addrs []string, sums [][]byte, accept func(identity.ID) error,
	req *joinv1.JoinRequest,
) (*joinv1.JoinResponse, contact, error) {
	if len(addrs) == 0 {
		return nil, contact{}, errors.New("no address of an agent was given")
	}

	var reasons []error
	areAllUntrusted := true
	for _, addr := range addrs {
		res, agentID, err := sendRequestTo(ctx, dial, addr, sums, accept, req)
		if err == nil {
			return res, contact{addr: addr, id: agentID}, nil
		}
		if !Transient(err) {
			return nil, contact{}, describeFailure(addr, err)
		}

		reasons = append(reasons, describeFailure(addr, err))
		if !isUntrusted(err) {
			areAllUntrusted = false
		}
	}

	if areAllUntrusted {
		// Every agent has another authority, so the checksum is probably wrong, and trying again would not help.
		return nil, contact{}, fmt.Errorf("%w; copy the whole line that 'fanoutctl token create' printed",
			errors.Join(reasons...))
	}
	return nil, contact{}, fmt.Errorf("%w: %w", ErrNoAnswer, errors.Join(reasons...))
}

// sendRequestTo sends a join request to the agent at addr, and returns the response and the agent's ID.
func sendRequestTo(
	ctx context.Context, dial Dialer, addr string, sums [][]byte, accept func(identity.ID) error,
	req *joinv1.JoinRequest,
) (*joinv1.JoinResponse, identity.ID, error) {
	// The TLS handshake runs in another goroutine, and records the agent's ID here.
	var agentID atomic.Pointer[identity.ID]
	recordAndAccept := func(id identity.ID) error {
		agentID.Store(&id)
		return accept(id)
	}
	callJoin := func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.JoinResponse, error) {
		return c.Join(ctx, req)
	}

	res, err := Ask(ctx, dial, addr, identity.PinnedTLS(Protocol, sums, recordAndAccept), callJoin)
	if err != nil {
		return nil, identity.ID{}, err
	}
	// A response implies a handshake, so agentID is set.
	return res, *agentID.Load(), nil
}

// describeFailure explains to a person why the request to the agent at addr has failed.
func describeFailure(addr string, err error) error {
	reason := errors.New(wording.Of(fmt.Errorf("%s: %w", addr, err)))
	if isUntrusted(err) {
		reason = fmt.Errorf("%s shows no authority with the checksum that you gave", addr)
	}

	var callErr *callerr.Error
	if errors.As(err, &callErr) && callerr.IsTerminatedByProxy(callErr.Cause()) {
		// Another TLS server, such as a proxy, has answered in place of the agent.
		return fmt.Errorf("%w; %s", reason, callerr.TerminatedFix)
	}
	return reason
}
