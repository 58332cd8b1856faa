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

// afterLogin is how long a call that follows something may go on after the login has ended. The client then makes it
// again, with a new token.
const afterLogin = time.Hour

// errLoginEnded ends such a call.
var errLoginEnded = status.Error(codes.Unavailable, "your login has ended; connect again")

// follows reports whether a call goes on until the client ends it.
func follows(req any) bool {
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

// explained adds to a refusal that the login of the caller lacks their groups, if it does.
func explained(ctx context.Context, err error) error {
	p, _ := ctx.Value(loginKey{}).(*login.Person)
	if p == nil || !p.TeamsOmitted || status.Code(err) != codes.PermissionDenied {
		return err
	}
	return status.Error(codes.PermissionDenied, status.Convert(err).Message()+". "+login.TeamsOmittedText)
}

// loggedIn returns the caller of a call on the way Login.
func (g *Guard) loggedIn(ctx context.Context) (Caller, error) {
	p, ok := ctx.Value(loginKey{}).(*login.Person)
	if !ok {
		return Caller{guard: g}, status.Error(codes.Unauthenticated, "you are not logged in")
	}
	return Caller{Person: PersonOf(p), identity: p.Issuer + " " + p.Subject, ends: p.Expiry.Add(afterLogin), guard: g}, nil
}

// Do makes a call of a person who logged in within this process. It is checked and logged like any other.
func (g *Guard) Do(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	return g.unary(ctx, req, &grpc.UnaryServerInfo{FullMethod: method}, handler)
}

// May returns why a person who logged in may not make a call, or nil. also is what only a handler checks.
func (g *Guard) May(ctx context.Context, method string, req any, also func(context.Context) error) error {
	m, c, err := g.identify(ctx, method)
	if err == nil {
		err = g.check(m, c, req)
	}
	if err == nil && also != nil {
		err = also(with(ctx, c))
	}
	return err
}
