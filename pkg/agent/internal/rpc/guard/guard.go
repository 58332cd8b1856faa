// Package guard decides about each gRPC call before it is answered: who calls, and whether they may. The rules
// are in pkg/access.
package guard

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// Way is how calls reach an agent.
type Way int

const (
	// Fabric is the fabric address. With TLS, callers show certificates.
	Fabric Way = iota
	// Socket is the agent's socket, which only its own user and those of fabric.socketGroup can open.
	Socket
	// Tunnel carries the calls of the groups above.
	Tunnel
	// Login has the calls of people who logged in: see WithLogin.
	Login
)

// Tables is where the guard looks up what its decisions depend on.
type Tables interface {
	// Access returns who may do what.
	Access() *catalogv1.Access
	// Rollout returns a rollout; nil: there is none.
	Rollout(id string) *catalogv1.Rollout
	// GroupOf returns the group of a site, or "" if it is not known.
	GroupOf(site string) string
}

// Guard checks the calls that arrive on one way.
type Guard struct {
	Group  string // of this agent
	Env    *env.Env
	Way    Way
	TLS    bool // whether callers show certificates
	Tables Tables
	Log    *calls.Log // nil: calls are not logged
	// Catalog has the groups below; nil: no answer is limited to a region.
	Catalog func() *catalog.Snapshot
	// Understand replaces the names that a person wrote in a request by those of the catalog; nil: they stay.
	Understand func(ctx context.Context, req any) error
	// Ready returns an error while Tables is out of date; nil: it never is.
	Ready func() error
	// Headquarters limits the calls during a recovery; nil: there are no such limits.
	Headquarters Headquarters

	refused calls.Repeats
}

// Caller is who makes a call.
type Caller struct {
	access.Person
	// Agent is set if an agent calls for itself.
	Agent identity.ID
	// Certified is when the certificate of a person was issued; zero: they have none, or it is not known.
	Certified time.Time
	// identity is the full identity of a person who logged in.
	identity string
	// ends is when a call of theirs ends that follows something; zero: never.
	ends  time.Time
	guard *Guard
	// trusted: the agent that forwarded the call has checked it.
	trusted bool
	// forwarded: the call came to another member first.
	forwarded bool
}

type callerKey struct{}

// From returns the caller of a call that a guard has admitted.
func From(ctx context.Context) (Caller, bool) {
	c, ok := ctx.Value(callerKey{}).(Caller)
	return c, ok
}

// Allow returns an error if the caller of a call may not do something. Handlers use it for what only they know,
// such as the repositories that a pattern selects.
func Allow(ctx context.Context, a access.Action) error {
	c, ok := From(ctx)
	if !ok || c.trusted || c.Agent.Site != "" {
		return nil
	}
	if a.Group == "" {
		a.Group = c.guard.Group
	}
	return denied(access.Check(c.guard.Tables.Access(), c.Person, a))
}

// AllowApproval returns an error if the caller started the rollout that is to be approved.
func AllowApproval(ctx context.Context, r *catalogv1.Rollout) error {
	c, ok := From(ctx)
	if !ok {
		return nil
	}
	return denied(access.MayApprove(c.guard.Tables.Access(), c.Person, r.GetActor()))
}

// Options returns the options of a gRPC server whose calls are checked.
func (g *Guard) Options() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(g.stream)}
}

func (g *Guard) unary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	m, c, err := g.identify(ctx, info.FullMethod)
	if err == nil {
		err = g.admit(ctx, m, c, req)
	}
	end := g.begin(ctx, info.FullMethod, m, c, req, err)
	if err != nil {
		return nil, c.limitError(explained(ctx, err))
	}
	resp, err := handler(with(ctx, c), req)
	end(resp, err)
	if err != nil {
		return nil, c.limitError(explained(ctx, err))
	}
	return c.limit(m, resp), nil
}

func (g *Guard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	m, c, err := g.identify(ss.Context(), info.FullMethod)
	end := func(any, error) {}
	if err != nil {
		g.begin(ss.Context(), info.FullMethod, m, c, nil, err)
		return err
	}
	ctx, cancel := context.WithCancelCause(with(ss.Context(), c))
	defer cancel(nil)
	s := &checkedStream{
		ServerStream: ss,
		ctx:          ctx,
		cancel:       cancel,
		limit:        func(answer any) any { return c.limit(m, answer) },
	}
	s.check = func(req any) error {
		err := g.admit(ss.Context(), m, c, req)
		s.allowed = g.rule(m, c, req)
		if !c.ends.IsZero() && follows(req) {
			timer := time.AfterFunc(g.Env.Until(c.ends), func() { cancel(errLoginEnded) })
			context.AfterFunc(ctx, func() { timer.Stop() })
		}
		end = g.begin(ss.Context(), info.FullMethod, m, c, req, err)
		return err
	}
	if info.IsClientStream {
		// What a person wants with a stream of requests is known by the method alone.
		if err := s.check(nil); err != nil {
			return err
		}
		s.check = nil
	}
	err = handler(srv, s)
	if cause := context.Cause(ctx); errors.Is(cause, errLoginEnded) || status.Code(cause) == codes.PermissionDenied {
		err = cause
	}
	end(nil, err)
	return c.limitError(explained(ctx, err))
}

// checkedStream checks the request of a call with many answers when the handler reads it. It ends the call at the
// first message after the caller has lost the role for it.
type checkedStream struct {
	grpc.ServerStream
	ctx     context.Context
	cancel  context.CancelCauseFunc
	limit   func(any) any   // see Caller.limit
	check   func(any) error // nil: the request was checked
	allowed func() error    // nil: the request was not read yet
}

// Context implements grpc.ServerStream.
func (s *checkedStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream.
func (s *checkedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if s.check != nil {
		return s.check(m)
	}
	return s.recheck()
}

// SendMsg implements grpc.ServerStream.
func (s *checkedStream) SendMsg(m any) error {
	if err := s.recheck(); err != nil {
		return err
	}
	if limited := s.limit(m); limited != nil {
		return s.ServerStream.SendMsg(limited)
	}
	return nil
}

func (s *checkedStream) recheck() error {
	if s.allowed == nil {
		return nil
	}
	err := s.allowed()
	if err != nil {
		s.cancel(err)
	}
	return err
}

// These keys describe the person whose call is forwarded: their teams, and when their certificate was issued.
const (
	teamsKey     = "fanout-teams-bin"
	certifiedKey = "fanout-certified"
)

func with(ctx context.Context, c Caller) context.Context {
	for _, t := range c.Teams { // for the root, if the call is forwarded there
		ctx = metadata.AppendToOutgoingContext(ctx, teamsKey, t)
	}
	if !c.Certified.IsZero() {
		ctx = metadata.AppendToOutgoingContext(ctx, certifiedKey, c.Certified.Format(time.RFC3339Nano))
	}
	return context.WithValue(ctx, callerKey{}, c)
}

// identify finds out who calls, and refuses those who may not call the method now, whatever their roles are.
func (g *Guard) identify(ctx context.Context, method string) (access.Method, Caller, error) {
	m, c, err := g.findCaller(ctx, method)
	if err == nil {
		err = g.checkRecovery(method, m, c)
	}
	return m, c, err
}

// findCaller finds out who calls, and refuses agents that may never call the method.
func (g *Guard) findCaller(ctx context.Context, method string) (access.Method, Caller, error) {
	m, known := access.Methods[method]
	if !known {
		return m, Caller{}, status.Errorf(codes.Unimplemented, "%s is not known", method)
	}
	if g.Way == Login {
		c, err := g.loggedIn(ctx)
		return m, c, err
	}
	c := Caller{Person: access.Person{Name: access.Local}, guard: g}
	if g.Way == Tunnel && m.Agents&access.Above == 0 {
		return m, c, status.Errorf(codes.PermissionDenied, "groups above may not call %s", method)
	}
	if g.Way == Socket {
		return m, c, nil
	}
	if !g.TLS { // every user of this machine may do everything; agents say for whom they call
		if user := peers.ForwardedActor(ctx); user != "" {
			c.Person = access.Person{Name: user, Teams: forwardedTeams(ctx)}
			c.trusted = true
		}
		return m, c, nil
	}
	id, cert, ok := identity.PeerCertificate(ctx)
	if !ok {
		return m, c, status.Error(codes.Unauthenticated, "the client showed no certificate with an identity")
	}
	if id.User != "" {
		c.Name = access.NameOf(id.Group, id.User)
		c.Certified = identity.IssuedAt(cert)
		return m, c, nil
	}
	c.Name = "site " + id.Site
	c.Agent = id
	kind := g.kindOf(id)
	if m.Agents&kind == 0 {
		if m.Verb == "" {
			return m, c, status.Errorf(codes.PermissionDenied, "%s may not call %s here", id, method)
		}
		return m, c, status.Errorf(codes.PermissionDenied, "%s is an agent of another group; use a user's certificate",
			id)
	}
	if kind&(access.Members|access.Above) != 0 && peers.Forwarded(ctx) {
		// An agent that lies about the user could as well change the catalog itself.
		if user := peers.ForwardedActor(ctx); user != "" {
			c.Person = access.Person{Name: user, Teams: forwardedTeams(ctx)}
			c.trusted = kind == access.Above || strings.HasPrefix(user, "site ") ||
				len(metadata.ValueFromIncomingContext(ctx, allowedKey)) > 0
			c.forwarded = kind == access.Members
			c.Agent = identity.ID{}
			for _, text := range metadata.ValueFromIncomingContext(ctx, certifiedKey) {
				c.Certified, _ = time.Parse(time.RFC3339Nano, text) // zero means that it is not known
			}
		}
	}
	return m, c, nil
}

// allowedKey marks calls that agents make because of what a person was allowed to do earlier.
const allowedKey = "fanout-allowed"

// For returns a context for calls that this agent makes because of what a person was allowed to do earlier, such as to
// create a token. They are made in that person's name, whatever roles the person has now.
func For(ctx context.Context, person string) context.Context {
	ctx = metadata.AppendToOutgoingContext(ctx, allowedKey, "1")
	return context.WithValue(ctx, callerKey{}, Caller{Person: access.Person{Name: person}, trusted: true})
}

func forwardedTeams(ctx context.Context) []string {
	teams := metadata.ValueFromIncomingContext(ctx, teamsKey)
	for _, t := range teams {
		if !utf8.ValidString(t) {
			return nil
		}
	}
	return teams
}

func (g *Guard) kindOf(id identity.ID) access.Agents {
	switch {
	case id.Group == g.Group:
		return access.Members
	case grouppath.Below(id.Group, g.Group):
		return access.Below
	case g.Way == Tunnel && grouppath.Below(g.Group, id.Group):
		return access.Above
	}
	return access.Others
}

// admit checks a request with the names that the person means. Agents use the names of the catalog.
func (g *Guard) admit(ctx context.Context, m access.Method, c Caller, req any) error {
	if g.Understand == nil || req == nil || g.Way == Tunnel || c.Agent.Site != "" || strings.HasPrefix(c.Name, "site ") {
		return g.check(m, c, req)
	}
	unclear := g.Understand(ctx, req)
	if err := g.check(m, c, req); err != nil {
		return err
	}
	return unclear
}

// check refuses a person without the role for a request. req is nil if it is not known yet.
func (g *Guard) check(m access.Method, c Caller, req any) error { return g.rule(m, c, req)() }

// rule returns a function that checks a request against the roles at the time of each call.
func (g *Guard) rule(m access.Method, c Caller, req any) func() error {
	switch {
	case c.Agent.Site != "", c.trusted, m.Anybody, m.Verb == "" && c.Name == access.Local:
		return func() error { return nil }
	case m.Verb == "":
		return func() error {
			return status.Errorf(codes.PermissionDenied, "%s is a user, and only agents may call this", c.Name)
		}
	}
	if r, ok := req.(*adminv1.AddMemberRequest); ok { // its verb depends on the group, which it may leave out
		req = &adminv1.AddMemberRequest{Group: cmp.Or(r.GetGroup(), g.Group)}
	}
	if r, ok := req.(*adminv1.AllowDeletionsRequest); ok && (r.GetGroup() != "" || grouppath.Parent(g.Group) != "") {
		// It is about a whole group, and no group means this one.
		req = &adminv1.AllowDeletionsRequest{Group: cmp.Or(r.GetGroup(), g.Group)}
	}
	action := g.action(m.VerbFor(req), req)
	filtered := false
	switch req.(type) {
	case *adminv1.TokensRequest, *adminv1.EpisodesRequest: // their handlers leave out the groups that the person may not view
		filtered = true
	}
	return func() error {
		if g.Ready != nil && c.Name != access.Local { // an empty table would allow everything
			if err := g.Ready(); err != nil {
				return err
			}
		}
		if isAnsweredByRegion(req) && c.region().Top() != "" {
			return nil
		}
		table := g.Tables.Access()
		if filtered {
			if groups, _ := access.Views(table, c.Person); len(groups) > 0 {
				return nil
			}
		}
		return denied(access.Check(table, c.Person, action))
	}
}

// groupOf returns the group that a request is about; "" is the group of this agent. What changes images or users counts
// in all groups, whatever group or site the request names.
func (g *Guard) groupOf(verb access.Verb, req any) string {
	if verb == access.Publish || verb == access.Approve {
		return ""
	}
	switch r := req.(type) {
	case *adminv1.RevokeRequest:
		if r.GetUser() != "" {
			return ""
		}
	case *adminv1.AddMemberRequest: // the site may belong to another group now
		return r.GetGroup()
	case *adminv1.RemoveMemberRequest, *adminv1.LeadRequest:
		return ""
	}
	if r, ok := req.(interface{ GetGroup() string }); ok && r.GetGroup() != "" {
		return strings.TrimRight(r.GetGroup(), "/")
	}
	if r, ok := req.(interface{ GetSite() string }); ok && r.GetSite() != "" {
		return g.Tables.GroupOf(r.GetSite())
	}
	return ""
}

// action returns what a request is about.
func (g *Guard) action(verb access.Verb, req any) access.Action {
	a := access.Action{Verb: verb, Group: cmp.Or(g.groupOf(verb, req), g.Group)}
	if r, ok := req.(*adminv1.PublishRequest); ok && len(r.GetImageIds()) > 0 {
		a.AnyRepository = true // the handler finds out which repositories they mean
		return a
	}
	if r, ok := req.(interface{ GetRef() string }); ok && r.GetRef() != "" {
		a.Repositories = append(a.Repositories, repositoryOf(r.GetRef()))
	}
	if r, ok := req.(interface{ GetExactRef() string }); ok && r.GetExactRef() != "" {
		a.Repositories = append(a.Repositories, repositoryOf(r.GetExactRef()))
	}
	if r, ok := req.(interface{ GetLook() string }); ok && r.GetLook() != "" {
		a.Repositories = append(a.Repositories, repositoryOf(r.GetLook()))
	}
	if r, ok := req.(interface{ GetAll() bool }); ok && r.GetAll() {
		a.Repositories = nil
		return a // whatever else it names
	}
	if r, ok := req.(interface{ GetRefs() []string }); ok {
		for _, ref := range r.GetRefs() {
			a.Repositories = append(a.Repositories, repositoryOf(ref))
		}
	}
	if r, ok := req.(interface{ GetRepositories() []string }); ok {
		a.Repositories = append(a.Repositories, r.GetRepositories()...)
	}
	if r, ok := req.(interface{ GetId() string }); ok {
		for _, it := range g.Tables.Rollout(r.GetId()).GetItems() {
			a.Repositories = append(a.Repositories, it.GetRepository())
		}
	}
	return a
}

// repositoryOf returns the repository of a ref as people write it, with a tag, a digest or neither.
func repositoryOf(ref string) string {
	ref, _, _ = strings.Cut(ref, "@")
	repository, _, _ := strings.Cut(ref, ":")
	return repository
}
