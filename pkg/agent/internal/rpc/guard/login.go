package guard

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/access"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// watchGrace is how long a watch may continue after the caller's login has expired. The client then starts the
// watch again, with a new token.
const watchGrace = time.Hour

// errLoginEnded ends a watch whose watchGrace has passed.
var errLoginEnded = status.Error(codes.Unavailable, "your login has ended; connect again")

// isWatch reports whether a request asks for a call that continues until the client ends it.
func isWatch(req any) bool {
	if r, ok := req.(interface{ GetWatch() bool }); ok && r.GetWatch() {
		return true
	}
	r, ok := req.(interface{ GetFollow() bool })
	return ok && r.GetFollow()
}

// loginKey is the context key of the *login.Person.
type loginKey struct{}

// WithLogin stores the person who makes a call in the context. The person's token must have been verified. A
// guard whose entry point is Login refuses every call without such a context.
func WithLogin(ctx context.Context, p *login.Person) context.Context {
	return context.WithValue(ctx, loginKey{}, p)
}

// PersonOf converts a person who logged in to the form in which the bindings of the access table name people.
func PersonOf(p *login.Person) access.Person {
	return access.Person{Name: access.OIDC + p.Name, Teams: p.Teams}
}

// explainOmittedTeams adds a hint to a PermissionDenied error if the login server has left the caller's teams
// out of the token. It returns any other error unchanged.
func explainOmittedTeams(ctx context.Context, err error) error {
	p, _ := ctx.Value(loginKey{}).(*login.Person)
	if p == nil || !p.TeamsOmitted || status.Code(err) != codes.PermissionDenied {
		return err
	}
	return status.Error(codes.PermissionDenied, status.Convert(err).Message()+". "+login.TeamsOmittedText)
}

// DetailsOf returns what decides about the roles of a call's caller, in addition to the name and the access table.
func DetailsOf(ctx context.Context) *adminv1.CallerDetails {
	caller, _ := From(ctx)
	details := &adminv1.CallerDetails{Teams: caller.Teams}
	if p, hasLogin := ctx.Value(loginKey{}).(*login.Person); hasLogin {
		details.TeamsOmitted = p.TeamsOmitted
	}

	if caller.guard != nil {
		if err := caller.guard.checkRolesAreKnown(caller); err != nil {
			details.RolesUnknown = status.Convert(err).Message()
		}
	}
	return details
}

// loggedInCaller returns the caller that WithLogin has stored in the context.
func (g *Guard) loggedInCaller(ctx context.Context) (Caller, error) {
	p, ok := ctx.Value(loginKey{}).(*login.Person)
	if !ok {
		return Caller{guard: g}, status.Error(codes.Unauthenticated, "you are not logged in")
	}

	return Caller{
		Person:        PersonOf(p),
		identity:      p.Issuer + " " + p.Subject,
		watchDeadline: p.Expiry.Add(watchGrace),
		guard:         g,
	}, nil
}

// Invoke runs handler for a person who logged in, within this process and without a gRPC connection. The call
// is checked and logged like any other call of method.
func (g *Guard) Invoke(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	return g.interceptUnary(ctx, req, &grpc.UnaryServerInfo{FullMethod: method}, handler)
}

// Check returns the error with which a call of a person who logged in would be refused, or nil. It neither
// makes nor logs the call. extraCheck, which may be nil, adds the checks that otherwise only the handler
// makes.
func (g *Guard) Check(ctx context.Context, method string, req any, extraCheck func(context.Context) error) error {
	rules, caller, err := g.identify(ctx, method)
	if err != nil {
		return err
	}
	if err := g.checkRole(rules, caller, req); err != nil {
		return err
	}
	if extraCheck == nil {
		return nil
	}
	return extraCheck(withCaller(ctx, caller))
}
