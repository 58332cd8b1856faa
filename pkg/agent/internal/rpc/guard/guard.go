// Package guard authenticates and authorizes each gRPC call before its handler runs. The rules are in
// pkg/access.
//
// The guard also writes the calls that change something to the log of calls, and removes from answers the
// groups that the caller may not view.
package guard

import (
	"context"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// EntryPoint is the path by which calls reach an agent. It determines how the caller is identified.
type EntryPoint int

const (
	// Fabric is the agent's fabric address. With TLS, callers present certificates.
	Fabric EntryPoint = iota
	// Socket is the agent's Unix socket, which only the agent's own user and the members of fabric.socketGroup
	// can open.
	Socket
	// Tunnel is the connection to the parent group, through which the groups above call this agent.
	Tunnel
	// Login is for the calls of people who have logged in with OIDC. See WithLogin.
	Login
)

// Tables provides the data on which the guard's decisions depend.
type Tables interface {
	// Access returns the access table, which defines who may do what.
	Access() *catalogv1.Access
	// Rollout returns the rollout with an ID, or nil if there is none.
	Rollout(id string) *catalogv1.Rollout
	// GroupOf returns the group of a site, or "" if it is not known.
	GroupOf(site string) string
}

// Guard checks the calls that arrive at one entry point. A call passes these steps:
//
//  1. identify finds the caller, and the method's rules in access.Methods.
//  2. admit checks a person's roles. The rules name a verb, such as access.View or access.Publish, which a role
//     must allow for the group and the repositories of the request. Agents need no role: the rules list which of
//     them may call the method.
//  3. beginLog writes the call to the log of calls, also if it was refused.
//  4. The handler runs, and Caller.limitAnswer reduces its answer to the caller's region: the groups that the
//     caller may view.
type Guard struct {
	// Group is the group of this agent.
	Group      string
	Env        *env.Env
	EntryPoint EntryPoint
	// TLS is set if callers present certificates.
	TLS    bool
	Tables Tables

	// Log is the log of calls. If it is nil, calls are not logged.
	Log *calls.Log
	// Catalog returns the catalog, which lists the groups below. If the field is nil, no answer is limited to the
	// caller's region.
	Catalog func() *catalog.Snapshot
	// ResolveNames replaces the names that a person wrote in a request with the names that the catalog uses. If it
	// is nil, requests stay unchanged.
	ResolveNames func(ctx context.Context, req any) error
	// Ready returns an error while Tables is out of date. If the field is nil, Tables is always up to date.
	Ready func() error
	// Headquarters limits the calls during a recovery. If it is nil, there are no such limits.
	Headquarters Headquarters

	// loggedRefusals keeps a refusal that is repeated from filling the log.
	loggedRefusals calls.Repeats
}

// Caller is the person or agent that makes a call.
type Caller struct {
	access.Person
	// Agent is the identity of an agent that calls for itself. It is zero for a person and for a call that is
	// forwarded in somebody's name.
	Agent identity.ID
	// Certified is when the person's certificate was issued. It is zero if the person has no certificate, or if the
	// time is not known.
	Certified time.Time

	// identity is the OIDC issuer and subject of a person who logged in.
	identity string
	// watchDeadline is when the caller's watches are ended because the login has expired. It is zero if there
	// is no deadline. A watch is a call that continues until the client ends it.
	watchDeadline time.Time

	// guard is the guard that identified the caller. It is nil in a context from WithPriorPermission.
	guard *Guard
	// isTrusted is set if the caller's roles are not checked here, because that was done earlier, usually by the
	// agent that forwarded the call.
	isTrusted bool
	// isForwarded is set if another member of this group received the call first.
	isForwarded bool
}

// isAgent reports whether the caller is an agent that calls for itself.
func (c Caller) isAgent() bool { return c.Agent.Site != "" }

// callerKey is the context key of the Caller.
type callerKey struct{}

// From returns the caller that a guard has stored in the context of a call. It reports false if there is none.
func From(ctx context.Context) (Caller, bool) {
	c, ok := ctx.Value(callerKey{}).(Caller)
	return c, ok
}

// Allow returns an error if the caller may not carry out an action. Handlers use it for checks that need more
// than the request, such as the repositories that a pattern selects. An action without a group refers to this
// agent's group. Agents, trusted callers and contexts without a caller are always allowed.
func Allow(ctx context.Context, a access.Action) error {
	c, ok := From(ctx)
	if !ok || c.isTrusted || c.isAgent() {
		return nil
	}

	if a.Group == "" {
		a.Group = c.guard.Group
	}
	return permissionDenied(access.Check(c.guard.Tables.Access(), c.Person, a))
}

// AllowApproval returns an error if the caller may not approve the rollout r because the caller started it.
func AllowApproval(ctx context.Context, r *catalogv1.Rollout) error {
	c, ok := From(ctx)
	if !ok {
		return nil
	}
	return permissionDenied(access.MayApprove(c.guard.Tables.Access(), c.Person, r.GetActor()))
}

// Options returns the options that install the guard in a gRPC server.
func (g *Guard) Options() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(g.interceptUnary),
		grpc.ChainStreamInterceptor(g.interceptStream),
	}
}

// interceptUnary checks and logs a call with one answer, and limits the answer to what the caller may view.
func (g *Guard) interceptUnary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	rules, caller, err := g.identify(ctx, info.FullMethod)
	if err == nil {
		err = g.admit(ctx, rules, caller, req)
	}

	logResult := g.beginLog(ctx, info.FullMethod, rules, caller, req, err)
	if err != nil {
		return nil, caller.limitError(explainOmittedTeams(ctx, err))
	}

	resp, err := handler(withCaller(ctx, caller), req)
	logResult(resp, err)
	if err != nil {
		return nil, caller.limitError(explainOmittedTeams(ctx, err))
	}
	return caller.limitAnswer(rules, resp), nil
}

// interceptStream is interceptUnary for streaming calls. The request is not available until the handler reads it,
// so the handler gets a checkedStream, which checks and logs the call at that point.
func (g *Guard) interceptStream(
	srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	rules, caller, err := g.identify(ss.Context(), info.FullMethod)
	if err != nil {
		g.beginLog(ss.Context(), info.FullMethod, rules, caller, nil /* req */, err)
		return err
	}

	ctx, cancel := context.WithCancelCause(withCaller(ss.Context(), caller))
	defer cancel(nil)
	stream := &checkedStream{
		ServerStream: ss,
		ctx:          ctx,
		cancel:       cancel,
		guard:        g,
		info:         info,
		rules:        rules,
		caller:       caller,
	}
	if info.IsClientStream {
		// A call with a stream of requests is checked at its start, by its method alone.
		if err := stream.checkRequest(nil /* req */); err != nil {
			return err
		}
	}

	err = handler(srv, stream)

	// If the guard has canceled the call, report its reason in place of the handler's error.
	cause := context.Cause(ctx)
	if errors.Is(cause, errLoginEnded) || status.Code(cause) == codes.PermissionDenied {
		err = cause
	}
	if stream.logResult != nil {
		stream.logResult(nil /* resp */, err)
	}
	return caller.limitError(explainOmittedTeams(ctx, err))
}

// checkedStream is a server stream that checks the request when the handler reads it. It checks the caller's
// roles again for every later message, and ends the call if the caller has lost the required role.
type checkedStream struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelCauseFunc

	guard  *Guard
	info   *grpc.StreamServerInfo
	rules  access.Method
	caller Caller

	// The following fields are nil until checkRequest has run.

	// checkRole checks the request against the caller's current roles.
	checkRole func() error
	// logResult writes the result of the call to the log of calls.
	logResult func(resp any, err error)
}

// checkRequest admits and logs the call. It also prepares the two things that can end the call later: the loss
// of the role, and the end of the login.
func (s *checkedStream) checkRequest(req any) error {
	g := s.guard
	incomingCtx := s.ServerStream.Context()
	refusal := g.admit(incomingCtx, s.rules, s.caller, req)

	s.checkRole = g.newRoleCheck(s.rules, s.caller, req)
	if deadline := s.caller.watchDeadline; !deadline.IsZero() && isWatch(req) {
		timer := time.AfterFunc(g.Env.Until(deadline), func() { s.cancel(errLoginEnded) })
		context.AfterFunc(s.ctx, func() { timer.Stop() })
	}

	s.logResult = g.beginLog(incomingCtx, s.info.FullMethod, s.rules, s.caller, req, refusal)
	return refusal
}

// Context implements grpc.ServerStream.
func (s *checkedStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream.
func (s *checkedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if s.info.IsClientStream {
		// The call was checked at its start.
		return s.cancelIfRoleLost()
	}
	return s.checkRequest(m)
}

// SendMsg implements grpc.ServerStream. It drops an answer of which the caller may view nothing.
func (s *checkedStream) SendMsg(m any) error {
	if err := s.cancelIfRoleLost(); err != nil {
		return err
	}
	if limited := s.caller.limitAnswer(s.rules, m); limited != nil {
		return s.ServerStream.SendMsg(limited)
	}
	return nil
}

// cancelIfRoleLost cancels the call and returns an error if the caller's current roles no longer allow it.
func (s *checkedStream) cancelIfRoleLost() error {
	if s.checkRole == nil {
		return nil
	}
	err := s.checkRole()
	if err != nil {
		s.cancel(err)
	}
	return err
}

// These metadata keys describe the person whose call is forwarded: the person's teams, and the time at which
// the person's certificate was issued.
const (
	teamsKey     = "fanout-teams-bin"
	certifiedKey = "fanout-certified"
)

// withCaller stores the caller in the context for the handler. It also adds the caller's details to the
// outgoing metadata, because the leader needs them if the handler forwards the call.
func withCaller(ctx context.Context, c Caller) context.Context {
	for _, t := range c.Teams {
		ctx = metadata.AppendToOutgoingContext(ctx, teamsKey, t)
	}
	if !c.Certified.IsZero() {
		ctx = metadata.AppendToOutgoingContext(ctx, certifiedKey, c.Certified.Format(time.RFC3339Nano))
	}
	return context.WithValue(ctx, callerKey{}, c)
}

// identify returns the access rules of a method and the caller. It returns an error if the caller may not call
// the method now, regardless of roles.
func (g *Guard) identify(ctx context.Context, method string) (access.Method, Caller, error) {
	rules, caller, err := g.findCaller(ctx, method)
	if err == nil {
		err = g.checkRecovery(method, rules, caller)
	}
	return rules, caller, err
}

// findCaller returns the access rules of a method, and the caller. It returns an error if the caller can't be
// authenticated, or is an agent that may never call the method.
func (g *Guard) findCaller(ctx context.Context, method string) (access.Method, Caller, error) {
	rules, known := access.Methods[method]
	if !known {
		return rules, Caller{}, status.Errorf(codes.Unimplemented, "%s is not known", method)
	}

	switch {
	case g.EntryPoint == Login:
		caller, err := g.loggedInCaller(ctx)
		return rules, caller, err
	case g.EntryPoint == Tunnel && !allowsAgents(rules, access.Above):
		return rules, g.localCaller(), status.Errorf(codes.PermissionDenied, "groups above may not call %s", method)
	case g.EntryPoint == Socket:
		return rules, g.localCaller(), nil
	case !g.TLS:
		return rules, g.callerWithoutTLS(ctx), nil
	}
	caller, err := g.callerByCertificate(ctx, method, rules)
	return rules, caller, err
}

// allowsAgents reports whether agents with the given relation to this one may call a method. rules.Agents is a
// bit set of relations.
func allowsAgents(rules access.Method, relation access.Agents) bool {
	return rules.Agents&relation != 0
}

// localCaller returns access.Local, the user of the agent's own machine. A call that is refused before its
// caller is known is also logged under that name.
func (g *Guard) localCaller() Caller {
	return Caller{Person: access.Person{Name: access.Local}, guard: g}
}

// callerWithoutTLS returns the person whose call an agent forwards, or else the local user. Without TLS, every
// user of this machine may do everything, so the forwarded name is trusted.
func (g *Guard) callerWithoutTLS(ctx context.Context) Caller {
	user := peers.ForwardedActor(ctx)
	if user == "" {
		return g.localCaller()
	}
	return Caller{Person: access.Person{Name: user, Teams: forwardedTeams(ctx)}, guard: g, isTrusted: true}
}

// callerByCertificate returns the user or the agent that the client's certificate names. If the agent forwards
// a person's call, it returns that person.
func (g *Guard) callerByCertificate(ctx context.Context, method string, rules access.Method) (Caller, error) {
	id, cert, ok := identity.PeerCertificate(ctx)
	if !ok {
		return g.localCaller(), status.Error(codes.Unauthenticated, "the client showed no certificate with an identity")
	}
	if id.User != "" {
		user := access.Person{Name: access.NameOf(id.Group, id.User)}
		return Caller{Person: user, Certified: identity.IssuedAt(cert), guard: g}, nil
	}

	agent := Caller{Person: access.Person{Name: "site " + id.Site}, Agent: id, guard: g}
	relation := g.relationTo(id)
	if !allowsAgents(rules, relation) {
		return agent, agentRefusal(id, method, rules)
	}

	// Members and the groups above may forward a person's call. The name that they send is trusted, because an agent
	// that lies about the user could as well change the catalog itself.
	mayForward := relation&(access.Members|access.Above) != 0
	if mayForward && peers.Forwarded(ctx) {
		if user := peers.ForwardedActor(ctx); user != "" {
			return g.forwardedCaller(ctx, user, relation), nil
		}
	}
	return agent, nil
}

// agentRefusal returns the error for an agent that may not call a method. It advises a user's certificate only
// if the method has a verb, because people may call no other.
func agentRefusal(id identity.ID, method string, rules access.Method) error {
	if rules.Verb == "" {
		return status.Errorf(codes.PermissionDenied, "%s may not call %s here", id, method)
	}
	return status.Errorf(codes.PermissionDenied, "%s is an agent of another group; use a user's certificate", id)
}

// forwardedCaller returns the user in whose name an agent calls. relation is how that agent is related to this one.
func (g *Guard) forwardedCaller(ctx context.Context, user string, relation access.Agents) Caller {
	// The roles are checked again only if a member forwards a person's own call. A group above has checked them
	// already, and an agent, whose name begins with "site ", needs none.
	isForAgent := strings.HasPrefix(user, "site ")
	// WithPriorPermission marks the calls whose roles were checked when the person acted.
	hasPriorPermission := len(metadata.ValueFromIncomingContext(ctx, allowedKey)) > 0

	caller := Caller{
		Person:      access.Person{Name: user, Teams: forwardedTeams(ctx)},
		guard:       g,
		isTrusted:   relation == access.Above || isForAgent || hasPriorPermission,
		isForwarded: relation == access.Members,
	}
	for _, text := range metadata.ValueFromIncomingContext(ctx, certifiedKey) {
		caller.Certified, _ = time.Parse(time.RFC3339Nano, text) // zero means that it is not known
	}
	return caller
}

// allowedKey is the metadata key that marks a call from a context of WithPriorPermission.
const allowedKey = "fanout-allowed"

// WithPriorPermission returns a context for calls that this agent makes as a result of an action that a person
// was allowed to take earlier, such as creating a token. The calls are made in that person's name, and the
// person's current roles are not checked.
func WithPriorPermission(ctx context.Context, person string) context.Context {
	ctx = metadata.AppendToOutgoingContext(ctx, allowedKey, "1")
	return context.WithValue(ctx, callerKey{}, Caller{Person: access.Person{Name: person}, isTrusted: true})
}

// forwardedTeams returns the teams of the person whose call was forwarded. It returns nil if any name is not
// valid UTF-8.
func forwardedTeams(ctx context.Context) []string {
	teams := metadata.ValueFromIncomingContext(ctx, teamsKey)
	for _, t := range teams {
		if !utf8.ValidString(t) {
			return nil
		}
	}
	return teams
}

// relationTo returns how the agent id is related to this agent. An agent of a group above counts as
// access.Above only if it calls through the tunnel.
func (g *Guard) relationTo(id identity.ID) access.Agents {
	switch {
	case id.Group == g.Group:
		return access.Members
	case grouppath.Below(id.Group, g.Group):
		return access.Below
	case g.EntryPoint == Tunnel && grouppath.Below(g.Group, id.Group):
		return access.Above
	}
	return access.Others
}
