package guard

import (
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
)

// changing are tables whose roles a test changes.
type changing struct {
	open
	binding *catalogv1.AccessBinding
}

func (c *changing) Access() *catalogv1.Access {
	return &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{c.binding}}
}

// answered is a stream that counts its answers.
type answered struct {
	request
	n int
}

func (a *answered) SendMsg(any) error { a.n++; return nil }

// TestStream_RoleLost: a call with many answers gets no more once the role is narrowed, even if its handler ignores
// errors. A change that leaves the role does not end it.
func TestStream_RoleLost(t *testing.T) {
	t.Parallel()
	tables := &changing{}
	give := func(groups ...string) {
		tables.binding = &catalogv1.AccessBinding{Role: "viewer", Users: []string{"oidc:carol"}, Groups: groups}
	}
	give()
	g := &Guard{Group: "hq", EntryPoint: Login, Tables: tables}
	out := &answered{request: request{ctx: WithLogin(t.Context(), &login.Person{Name: "carol", Expiry: time.Now()})}}
	err := g.interceptStream(nil, out, &grpc.StreamServerInfo{FullMethod: adminv1.AdminService_Tree_FullMethodName},
		func(_ any, s grpc.ServerStream) error {
			if err := s.RecvMsg(&adminv1.TreeRequest{Group: "hq/gd", Watch: true}); err != nil {
				return err
			}
			for _, groups := range []string{"**", "hq/gd/**", "hq/hn/**"} {
				give(groups)
				_ = s.SendMsg(&adminv1.TreeResponse{})
			}
			return s.Context().Err()
		})
	if status.Code(err) != codes.PermissionDenied || out.n != 2 {
		t.Errorf("%d answers, then %v; want 2, then a refusal", out.n, err)
	}
	if err := g.Check(out.ctx, adminv1.AdminService_Tokens_FullMethodName, &adminv1.TokensRequest{}, nil); err != nil {
		t.Errorf("a viewer of one province may not list its tokens: %v", err)
	}
}
