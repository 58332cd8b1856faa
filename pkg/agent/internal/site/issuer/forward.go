package issuer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// forwardFunc sends a request to another agent, through the given client.
type forwardFunc[Res any] = func(context.Context, joinv1.JoinServiceClient) (*Res, error)

// answerOrForward answers a request with answerHere if this agent has the authority, the fabric's CA with its
// key. Otherwise it forwards the request: at headquarters to the other members, and in any other group to the
// group above. hops points to the request's count of agents that it has passed, and is incremented.
func answerOrForward[Res any](
	ctx context.Context, i *Issuer, hops *uint32, forward forwardFunc[Res],
	answerHere func(context.Context, *identity.Authority) (*Res, error),
) (*Res, error) {
	if i.Identity == nil {
		return nil, status.Errorf(codes.FailedPrecondition, "%s uses no TLS, so it needs no certificates", i.Config.Site)
	}

	*hops++
	if *hops > maxHops {
		return nil, status.Error(codes.FailedPrecondition, "the request goes round in circles; check fabric.parents")
	}

	if !i.Config.Headquarters() {
		return forwardToOthers(ctx, i, forward, nil /* errs */)
	}

	authority, err := i.Authority(ctx)
	if err == nil {
		return answerHere(ctx, authority)
	}
	errs := []error{fmt.Errorf("%s: %w", i.Config.Site, err)}

	// If another member has forwarded the request, that member tries the others itself. So only report the
	// failure.
	if from, ok := identity.PeerID(ctx); ok && from.Group == i.Config.Group {
		return nil, status.Error(codes.Unavailable, wording.Error(errors.Join(errs...)))
	}
	return forwardToOthers(ctx, i, forward, errs)
}

// forwardToOthers forwards a request to the agents at forwardAddresses, and returns the first answer or
// refusal. errs contains the reasons why this agent can't answer. They become part of the error if no other
// agent answers.
func forwardToOthers[Res any](ctx context.Context, i *Issuer, forward forwardFunc[Res], errs []error) (*Res, error) {
	type reply struct {
		res *Res
		// refusal is an error that every other agent would return, too. So it ends the search like an answer.
		refusal error
	}

	// known.Ask tries further addresses after an error. So a final refusal is returned as a reply.
	addrs := i.forwardAddresses()
	got, err := known.Ask(ctx, addrs, func(ctx context.Context, addr string) (reply, error) {
		res, err := forwardTo(ctx, i, addr, forward)
		switch {
		case err == nil:
			return reply{res: res}, nil
		case join.Transient(err):
			return reply{}, errors.New(wording.Of(err))
		}
		return reply{refusal: status.Error(status.Code(err), wording.Of(err))}, nil
	})
	if err == nil {
		return got.res, got.refusal
	}

	if len(addrs) > 0 { // the only member of headquarters has nobody to ask
		errs = append(errs, err)
	}
	return nil, status.Error(codes.Unavailable,
		"no agent with the authority can be reached: "+wording.Error(errors.Join(errs...)))
}

// forwardAddresses returns the fabric addresses of the agents to which this agent forwards requests: the other
// members at headquarters, and otherwise the members of the group above.
func (i *Issuer) forwardAddresses() (addrs []string) {
	if !i.Config.Headquarters() {
		return i.Node.Above().InOrder()
	}

	addrs = i.Node.OtherAddresses()
	if len(addrs) > 0 && i.hasLeader() {
		return addrs
	}
	// The addresses are from the catalog. Until there is a leader, it may be empty or out of date.
	return i.appendGuessedAddresses(addrs)
}

// hasLeader reports whether this agent knows of a leader of its group.
func (i *Issuer) hasLeader() bool {
	return i.Node.Roster().Root != ""
}

// appendGuessedAddresses appends the likely fabric addresses of the other members, without duplicates. Each is
// the host of a member's raft address with this site's fabric port, since members usually have the same port.
func (i *Issuer) appendGuessedAddresses(addrs []string) []string {
	_, port, _ := net.SplitHostPort(cmp.Or(i.Config.Fabric.Advertise, i.Config.Fabric.Listen))
	add := func(site, raftAddr string) {
		host, _, err := net.SplitHostPort(raftAddr)
		addr := net.JoinHostPort(host, port)
		if err == nil && site != i.Config.Site && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}

	for _, site := range slices.Sorted(maps.Keys(i.Config.Raft.Members)) {
		add(site, i.Config.Raft.Members[site])
	}
	for _, s := range i.Node.Servers() {
		add(s.Site, s.Addr)
	}
	return addrs
}

// forwardTo sends a request to one agent, and authenticates with this site's certificate. It sends the request
// without a certificate in two cases:
//
//   - The certificate has expired.
//   - The first call got no answer, so the server may have refused the certificate in the handshake.
func forwardTo[Res any](ctx context.Context, i *Issuer, addr string, call forwardFunc[Res]) (*Res, error) {
	if i.Env.Now().Before(i.Identity.NotAfter()) {
		conn, err := i.Peers.Conn(ctx, addr)
		if err != nil {
			return nil, status.Error(codes.Unavailable, wording.Error(err))
		}

		callCtx, cancel := context.WithTimeout(ctx, join.AskTimeout)
		defer cancel()
		res, err := call(callCtx, joinv1.NewJoinServiceClient(conn))
		tryWithoutCert := isUnanswered(err) && ctx.Err() == nil
		if !tryWithoutCert {
			return res, err
		}
	}

	// The server must still prove that it is a site of this group, or of a group above.
	tlsWithoutCert := i.Identity.OpenClientTLS(join.Protocol, join.Related(i.Config.Group))
	return join.Ask(ctx, i.Peers.Dial, addr, tlsWithoutCert, call)
}

// isUnanswered reports whether err is the error of a call to which the server sent no answer.
func isUnanswered(err error) bool {
	callErr, ok := errors.AsType[*callerr.Error](err)
	return ok && !callErr.WasAnswered()
}
