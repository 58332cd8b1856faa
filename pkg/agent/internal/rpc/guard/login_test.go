package guard

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
)

// open are tables without roles.
type open struct{}

func (open) Access() *catalogv1.Access         { return nil }
func (open) Rollout(string) *catalogv1.Rollout { return nil }
func (open) GroupOf(string) string             { return "" }

// request is a stream with one request.
type request struct {
	grpc.ServerStream
	ctx context.Context
}

func (r request) Context() context.Context { return r.ctx }
func (r request) RecvMsg(any) error        { return nil }

// TestLogin_Follow: who follows something connects again some time after the login has ended. Other calls are not cut.
func TestLogin_Follow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &Guard{Group: "hq", EntryPoint: Login, Tables: open{}}
		for _, watch := range []bool{true, false} {
			began := time.Now()
			ctx, cancel := context.WithTimeout(WithLogin(t.Context(), &login.Person{Name: "carol", Expiry: began.Add(time.Minute)}), 24*time.Hour)
			err := g.interceptStream(nil, request{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: adminv1.AdminService_Tree_FullMethodName},
				func(_ any, s grpc.ServerStream) error {
					if err := s.RecvMsg(&adminv1.TreeRequest{Watch: watch}); err != nil {
						return err
					}
					<-s.Context().Done()
					return s.Context().Err()
				})
			cancel()
			if ended := status.Code(err) == codes.Unavailable; ended != watch || ended != (time.Since(began) < 2*time.Hour) {
				t.Errorf("watch %v: %v after %s", watch, err, time.Since(began))
			}
		}
	})
}

// TestLogin_RolesNotKnown: while the table of roles may be out of date, it lets no user in.
func TestLogin_RolesNotKnown(t *testing.T) {
	for _, want := range []codes.Code{codes.Unavailable, codes.OK} {
		g := &Guard{Group: "hq", EntryPoint: Login, Tables: open{}, Ready: func() error { return status.Error(want, "starting") }}
		ctx := WithLogin(t.Context(), &login.Person{Name: "carol", Expiry: time.Now().Add(time.Hour)})
		err := g.interceptStream(nil, request{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: adminv1.AdminService_Tree_FullMethodName},
			func(_ any, s grpc.ServerStream) error { return s.RecvMsg(&adminv1.TreeRequest{}) })
		if status.Code(err) != want {
			t.Errorf("got %v, want %s", err, want)
		}

		// Everybody may ask for their own roles, and learns that they are not known.
		details, err := g.Invoke(ctx, adminv1.AdminService_Access_FullMethodName, &adminv1.AccessRequest{},
			func(ctx context.Context, _ any) (any, error) { return DetailsOf(ctx), nil })
		if err != nil {
			t.Fatal(err)
		}
		if reason := details.(*adminv1.CallerDetails).GetRolesUnknown(); (reason == "") != (want == codes.OK) {
			t.Errorf("with %s, the roles are unknown because of %q", want, reason)
		}
	}
}
