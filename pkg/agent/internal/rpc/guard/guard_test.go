package guard_test

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/identity"
)

type tables struct{ access *catalogv1.Access }

func (t *tables) Access() *catalogv1.Access { return t.access }
func (t *tables) GroupOf(site string) string {
	return map[string]string{"gd-a": "hq/gd"}[site]
}

func (t *tables) Rollout(id string) *catalogv1.Rollout {
	if id != "r1" {
		return nil
	}
	return &catalogv1.Rollout{Actor: "ci", Items: []*catalogv1.RolloutItem{{Repository: "app/web", Tag: "1"}}}
}

// answers is a service that answers with the name of the caller.
type answers struct {
	adminv1.UnimplementedAdminServiceServer
}

func (answers) Version(ctx context.Context, _ *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	c, _ := guard.From(ctx)
	return &adminv1.VersionResponse{Site: c.Name}, nil
}

func (answers) Unpublish(ctx context.Context, _ *adminv1.UnpublishRequest) (*adminv1.UnpublishResponse, error) {
	return &adminv1.UnpublishResponse{}, nil
}

func (answers) Publish(_ *adminv1.PublishRequest, s grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
	return s.Send(&adminv1.PublishResponse{})
}

func (answers) SteerRollout(ctx context.Context, _ *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
	return &adminv1.SteerRolloutResponse{}, guard.AllowApproval(ctx, (&tables{}).Rollout("r1"))
}

func (answers) StartRollout(context.Context, *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
	return &adminv1.StartRolloutResponse{}, nil
}

func (answers) CreateToken(context.Context, *adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error) {
	return &adminv1.CreateTokenResponse{}, nil
}

func (answers) AddMember(context.Context, *adminv1.AddMemberRequest) (*adminv1.AddMemberResponse, error) {
	return &adminv1.AddMemberResponse{}, nil
}

func (answers) ForgetGroup(context.Context, *adminv1.ForgetGroupRequest) (*adminv1.ForgetGroupResponse, error) {
	return &adminv1.ForgetGroupResponse{}, nil
}

func (answers) Revoke(context.Context, *adminv1.RevokeRequest) (*adminv1.RevokeResponse, error) {
	return &adminv1.RevokeResponse{}, nil
}

func (answers) SetPlan(context.Context, *adminv1.SetPlanRequest) (*adminv1.SetPlanResponse, error) {
	return &adminv1.SetPlanResponse{}, nil
}

func (answers) TakeOver(context.Context, *adminv1.TakeOverRequest) (*adminv1.TakeOverResponse, error) {
	return &adminv1.TakeOverResponse{}, nil
}

func (answers) Verify(_ *adminv1.VerifyRequest, s grpc.ServerStreamingServer[adminv1.VerifyResponse]) error {
	return s.Send(&adminv1.VerifyResponse{})
}

// TestGuard calls an agent over TLS as each kind of caller.
func TestGuard(t *testing.T) {
	ca := t.TempDir()
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	source := func(id identity.ID) *identity.Source {
		dir := t.TempDir()
		if err := identity.Issue(ca, id, identity.IssueOptions{OutDir: dir}); err != nil {
			t.Fatal(err)
		}
		src, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return src
	}
	rules := &catalogv1.Access{Version: 1, Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice"}},
		{Role: "operator", Users: []string{"hq/gd/bob"}, Groups: []string{"hq/gd/**"}},
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"app/**"}},
		{Role: "approver", Users: []string{"ci", "carol", "hq/gd/ci"}},
		{Role: "operator", Users: []string{"dora"}},
		{Role: "admin", Users: []string{"gina"}, Groups: []string{"hq/gd/**"}},
		{Role: "operator", Users: []string{"hugo"}, Groups: []string{"hq/gd/*"}},
	}}
	held := &tables{}
	log, err := calls.Open(nil, t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = log.Close() })
	g := &guard.Guard{Group: "hq", EntryPoint: guard.Fabric, TLS: true, Tables: held, Log: log, ResolveNames: func(_ context.Context, req any) error {
		if r, ok := req.(*adminv1.UnpublishRequest); ok {
			r.Ref = strings.TrimPrefix(r.GetRef(), "app/host/")
		}
		return nil
	}}
	server := grpc.NewServer(append(g.Options(), grpc.Creds(credentials.NewTLS(source(identity.ID{Group: "hq", Site: "hq-a"}).ServerTLS())))...)
	adminv1.RegisterAdminServiceServer(server, answers{})
	treev1.RegisterTreeServiceServer(server, treev1.UnimplementedTreeServiceServer{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-done })
	connect := func(id identity.ID) *grpc.ClientConn {
		conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(credentials.NewTLS(source(id).ClientTLS(nil))))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	as := func(id identity.ID) adminv1.AdminServiceClient { return adminv1.NewAdminServiceClient(connect(id)) }
	alice, bob := as(identity.ID{User: "alice"}), as(identity.ID{Group: "hq/gd", User: "bob"})
	otherBob, ci, carol := as(identity.ID{User: "bob"}), as(identity.ID{User: "ci"}), as(identity.ID{User: "carol"})
	dora, gina, hugo := as(identity.ID{User: "dora"}), as(identity.ID{User: "gina"}), as(identity.ID{User: "hugo"})
	forget := func(c adminv1.AdminServiceClient, group string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := c.ForgetGroup(ctx, &adminv1.ForgetGroupRequest{Group: group})
			return err
		}
	}
	revoke := func(c adminv1.AdminServiceClient, req *adminv1.RevokeRequest) func(context.Context) error {
		return func(ctx context.Context) error { _, err := c.Revoke(ctx, req); return err }
	}
	token := func(c adminv1.AdminServiceClient, group string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := c.CreateToken(ctx, &adminv1.CreateTokenRequest{Group: group})
			return err
		}
	}
	member, city := as(identity.ID{Group: "hq", Site: "hq-b"}), as(identity.ID{Group: "hq/gd", Site: "gd-a"})

	unpublish := func(c adminv1.AdminServiceClient, ref string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := c.Unpublish(ctx, &adminv1.UnpublishRequest{Ref: ref})
			return err
		}
	}
	steer := func(c adminv1.AdminServiceClient, verb string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: "r1", Verb: verb})
			return err
		}
	}
	verify := func(c adminv1.AdminServiceClient, repair bool) func(context.Context) error {
		return func(ctx context.Context) error {
			s, err := c.Verify(ctx, &adminv1.VerifyRequest{Site: "gd-a", Repair: repair})
			if err == nil {
				_, err = s.Recv()
			}
			return err
		}
	}
	onBehalf := func(user string, call func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error { return call(peers.OnBehalf(ctx, user)) }
	}
	for _, tt := range []struct {
		name string
		open bool // no table was applied
		call func(context.Context) error
		want string // part of the refusal; empty: it is allowed
	}{
		{"anybody before a table", true, unpublish(otherBob, "app/web:1"), ""},
		{"a city before a table", true, unpublish(city, "app/web:1"), "agent of another group"},
		{"admin", false, unpublish(alice, "base/os:1"), ""},
		{"publisher of the repository", false, unpublish(ci, "app/web:1"), ""},
		{"publisher of another one", false, unpublish(ci, "base/os:1"), "for repository base/os: this needs the role publisher"},
		{"a name that means another one", false, unpublish(ci, "app/host/base/db:1"), "for repository base/db"},
		{"a digest hides no repository", false, unpublish(ci, "base/os@app/x:1"), "for repository base/os"},
		{"operator of the group of a site", false, verify(bob, true), ""},
		{"another person of the same name", false, verify(otherBob, false), "role viewer"},
		{"reading", false, verify(ci, false), ""},
		{"repairing", false, verify(ci, true), "role operator"},
		{"operator does not publish", false, unpublish(bob, "app/web:1"), "role publisher"},
		{"approver", false, steer(carol, "approve"), ""},
		{"approver does not abort", false, steer(carol, "abort"), "role publisher"},
		{"who started it", false, steer(ci, "approve"), "another person has to approve"},
		{"who started it, with another certificate", false, steer(as(identity.ID{Group: "hq/gd", User: "ci"}), "approve"),
			"ci started this rollout and may be the same person as hq/gd/ci"},
		{"a preview", false, func(ctx context.Context) error {
			_, err := ci.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1"}, DryRun: true})
			return err
		}, ""},
		{"operator lets a site join a province", false, token(dora, "hq/gd"), ""},
		{"operator lets a site join headquarters", false, token(dora, "hq"), "role admin"},
		{"a city", false, unpublish(city, "app/web:1"), "agent of another group"},
		{"a city in the name of an admin", false, onBehalf("alice", unpublish(city, "app/web:1")), "agent of another group"},
		{"everything at once", false, func(ctx context.Context) error {
			_, err := ci.AllowDeletions(ctx, &adminv1.AllowDeletionsRequest{Refs: []string{"app/web:1"}, All: true})
			return err
		}, "for all repositories"},
		{"a member that looks for a publisher", false, onBehalf("ci", func(ctx context.Context) error {
			s, err := member.Publish(ctx, &adminv1.PublishRequest{Look: "app/web:1"})
			if err == nil {
				_, err = s.Recv()
			}
			return err
		}), ""},
		{"admin of a region revokes a site there", false, revoke(gina, &adminv1.RevokeRequest{Site: "gd-a"}), ""},
		{"admin of a region revokes a user", false, revoke(gina, &adminv1.RevokeRequest{User: "alice", Group: "hq/gd"}), "in group hq: this needs the role admin"},
		{"admin of a region revokes a user and a site", false, revoke(gina, &adminv1.RevokeRequest{User: "alice", Site: "gd-a"}), "in group hq:"},
		{"admin of a region approves for all", false, func(ctx context.Context) error {
			_, err := gina.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: "r1", Verb: "approve", Group: "hq/gd"})
			return err
		}, "role approver"},
		{"operator of a region adds its site to headquarters", false, func(ctx context.Context) error {
			_, err := bob.AddMember(ctx, &adminv1.AddMemberRequest{Site: "gd-a"})
			return err
		}, "in group hq:"},
		{"operator adds a site to headquarters", false, func(ctx context.Context) error {
			_, err := dora.AddMember(ctx, &adminv1.AddMemberRequest{Site: "hq-c"})
			return err
		}, "role admin"},
		{"operator of cities forgets one", false, forget(hugo, "hq/gd/sz"), ""},
		{"operator of cities forgets the province", false, forget(hugo, "hq/gd/"), "in group hq/gd:"},
		{"storing a plan", false, func(ctx context.Context) error {
			_, err := alice.SetPlan(ctx, &adminv1.SetPlanRequest{Remove: []string{"old"}, File: []byte(
				"{apiVersion: fanout/v1, kind: Plan, metadata: {name: nights}, spec: {waves: [{name: all, groups: ['**']}]}}")})
			return err
		}, ""},
		{"taking over a rule", false, func(ctx context.Context) error {
			_, err := alice.TakeOver(ctx, &adminv1.TakeOverRequest{Rule: "all", Sites: []string{"gd-a"}, Repositories: []string{"app/**"}})
			return err
		}, ""},
		{"a user as an agent", false, func(ctx context.Context) error {
			return connect(identity.ID{User: "carol"}).Invoke(ctx, treev1.TreeService_Propose_FullMethodName, &treev1.ProposeRequest{}, &treev1.ProposeResponse{})
		}, "only agents may call this"},
		{"a user who is called local", false, unpublish(as(identity.ID{User: "local"}), "app/web:1"), "user/local is not allowed"},
		{"a member for an admin", false, onBehalf("alice", unpublish(member, "base/os:1")), ""},
		{"a member for somebody else", false, onBehalf("ci", unpublish(member, "base/os:1")), "role publisher"},
	} {
		if held.access = rules; tt.open {
			held.access = nil
		}
		err := tt.call(t.Context())
		switch {
		case tt.want == "" && err != nil:
			t.Errorf("%s: %v", tt.name, err)
		case tt.want != "" && (status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), tt.want)):
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
	logged, err := log.Calls(time.Time{}, func(c calls.Call) bool { return c.From != "" })
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range logged {
		got = append(got, strings.Join([]string{c.Identity, c.User, c.Action, strings.Join(c.Subjects, " "), c.Result}, "|"))
	}
	want := []string{
		"user/bob|bob|Unpublish|app/web:1|done",
		"group/hq/gd/site/gd-a|site gd-a|Unpublish|app/web:1|denied",
		"user/alice|alice|Unpublish|base/os:1|done",
		"user/ci|ci|Unpublish|app/web:1|done",
		"user/ci|ci|Unpublish|base/os:1|denied",
		"user/ci|ci|Unpublish|base/db:1|denied",
		"user/ci|ci|Unpublish|base/os@app/x:1|denied",
		"group/hq/gd/user/bob|hq/gd/bob|Verify|gd-a|done",
		"user/ci|ci|Verify|gd-a|denied",
		"group/hq/gd/user/bob|hq/gd/bob|Unpublish|app/web:1|denied",
		"user/carol|carol|SteerRollout approve|r1 app/web:1|done",
		"user/carol|carol|SteerRollout abort|r1 app/web:1|denied",
		"user/ci|ci|SteerRollout approve|r1 app/web:1|denied",
		"group/hq/gd/user/ci|hq/gd/ci|SteerRollout approve|r1 app/web:1|denied",
		"user/ci|ci|StartRollout dry-run|app/web:1|done",
		"user/dora|dora|CreateToken|hq/gd|done",
		"user/dora|dora|CreateToken|hq|denied",
		"user/ci|ci|AllowDeletions|app/web:1 **|denied",
		"user/gina|gina|Revoke|gd-a|done",
		"user/gina|gina|Revoke|hq/gd alice|denied",
		"user/gina|gina|Revoke|gd-a alice|denied",
		"user/gina|gina|SteerRollout approve|r1 app/web:1 hq/gd|denied",
		"group/hq/gd/user/bob|hq/gd/bob|AddMember|gd-a|denied",
		"user/dora|dora|AddMember|hq-c|denied",
		"user/hugo|hugo|ForgetGroup|hq/gd/sz|done",
		"user/hugo|hugo|ForgetGroup|hq/gd/|denied",
		"user/alice|alice|SetPlan|nights old|done",
		"user/alice|alice|TakeOver|all gd-a app/**|done",
		"user/carol|carol|Propose|hq|denied",
		"user/local|user/local|Unpublish|app/web:1|denied",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the log: -want +got\n%s", diff)
	}
	if v, err := bob.Version(t.Context(), &adminv1.VersionRequest{}); err != nil || v.GetSite() != "hq/gd/bob" {
		t.Errorf("bob is called %q, %v", v.GetSite(), err)
	}
}

// TestGuard_WithoutTLS: where nobody shows a certificate, agents still say for whom they call.
func TestGuard_WithoutTLS(t *testing.T) {
	t.Parallel()
	g := &guard.Guard{Group: "hq", EntryPoint: guard.Fabric, Tables: &tables{}}
	server := grpc.NewServer(g.Options()...)
	adminv1.RegisterAdminServiceServer(server, answers{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-done })
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for ctx, want := range map[context.Context]string{t.Context(): "local", peers.OnBehalf(t.Context(), "oidc:carol"): "oidc:carol"} {
		if v, err := adminv1.NewAdminServiceClient(conn).Version(ctx, &adminv1.VersionRequest{}); err != nil || v.GetSite() != want {
			t.Errorf("the caller is %q, %v; want %q", v.GetSite(), err, want)
		}
	}
}
