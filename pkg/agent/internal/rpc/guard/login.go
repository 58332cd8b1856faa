package guard

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/access"
)

// watchGrace is how long a call that follows something may go on after the login has ended. The client then makes it
// again, with a new token.
const watchGrace = time.Hour

// errLoginEnded ends such a call.
var errLoginEnded = status.Error(codes.Unavailable, "your login has ended; connect again")

// isWatch reports whether a call goes on until the client ends it.
func isWatch(req any) bool {
	w, watches := req.(interface{ GetWatch() bool })
	f, reads := req.(interface{ GetFollow() bool })
	return watches && w.GetWatch() || reads && f.GetFollow()
}

type loginKey struct{}

// WithLogin adds the person who makes a call, whose token was verified. Guards whose way is Login need it.
func WithLogin(ctx context.Context, p *login.Person) context.Context {
	return context.WithValue(ctx, loginKey{}, p)
}

// PersonOf returns a person as bindings name them.
func PersonOf(p *login.Person) access.Person {
	return access.Person{Name: access.OIDC + p.Name, Teams: p.Teams}
}

// explainOmittedTeams adds to a refusal that the login of the caller lacks their groups, if it does.
func explainOmittedTeams(ctx context.Context, err error) error {
	p, _ := ctx.Value(loginKey{}).(*login.Person)
	if p == nil || !p.TeamsOmitted || status.Code(err) != codes.PermissionDenied {
		return err
	}
	return status.Error(codes.PermissionDenied, status.Convert(err).Message()+". "+login.TeamsOmittedText)
}

// loggedInCaller returns the caller of a call on the way Login.
func (g *Guard) loggedInCaller(ctx context.Context) (Caller, error) {
	p, ok := ctx.Value(loginKey{}).(*login.Person)
	if !ok {
		return Caller{guard: g}, status.Error(codes.Unauthenticated, "you are not logged in")
	}
	return Caller{Person: PersonOf(p), identity: p.Issuer + " " + p.Subject, watchDeadline: p.Expiry.Add(watchGrace), guard: g}, nil
}

// Invoke makes a call of a person who logged in within this process. It is checked and logged like any other.
func (g *Guard) Invoke(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	return g.interceptUnary(ctx, req, &grpc.UnaryServerInfo{FullMethod: method}, handler)
}

// Check returns why a person who logged in may not make a call, or nil. also is what only a handler checks.
func (g *Guard) Check(ctx context.Context, method string, req any, extraCheck func(context.Context) error) error {
	rules, caller, err := g.identify(ctx, method)
	if err == nil {
		err = g.checkRole(rules, caller, req)
	}
	if err == nil && extraCheck != nil {
		err = extraCheck(withCaller(ctx, caller))
	}
	return err
}
