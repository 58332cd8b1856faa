package main

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/ports"
	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/pkg/identity"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(ramdisk.Tests{M: m}) }

// fake is an agent whose responses are functions. Without a function, the method is not implemented.
type fake struct {
	adminv1.UnimplementedAdminServiceServer
	publish  func(*adminv1.PublishRequest, grpc.ServerStreamingServer[adminv1.PublishResponse]) error
	tree     func(*adminv1.TreeRequest, grpc.ServerStreamingServer[adminv1.TreeResponse]) error
	where    func(*adminv1.WhereRequest, grpc.ServerStreamingServer[adminv1.WhereResponse]) error
	images   func(*adminv1.ImagesRequest, grpc.ServerStreamingServer[adminv1.ImagesResponse]) error
	events   func(*adminv1.EventsRequest, grpc.ServerStreamingServer[adminv1.EventsResponse]) error
	episodes func(*adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error)
	members  func(context.Context) (*adminv1.MembersResponse, error)
	version  func(context.Context) (*adminv1.VersionResponse, error)
	add      func(*adminv1.AddMemberRequest) (*adminv1.AddMemberResponse, error)
	remove   func(*adminv1.RemoveMemberRequest) (*adminv1.RemoveMemberResponse, error)
	lead     func(*adminv1.LeadRequest) (*adminv1.LeadResponse, error)
	forget   func(*adminv1.ForgetGroupRequest) (*adminv1.ForgetGroupResponse, error)

	unpublish func(*adminv1.UnpublishRequest) (*adminv1.UnpublishResponse, error)
	undo      func(*adminv1.UndoRequest) (*adminv1.UndoResponse, error)
	conflicts func() (*adminv1.ConflictsResponse, error)
	deletions func() (*adminv1.DeletionsResponse, error)
	allow     func(*adminv1.AllowDeletionsRequest) (*adminv1.AllowDeletionsResponse, error)
	restore   func(*adminv1.RestoreDeletionsRequest) (*adminv1.RestoreDeletionsResponse, error)
	settle    func(*adminv1.SettleConflictRequest) (*adminv1.SettleConflictResponse, error)

	view   func(*adminv1.ViewRequest) (*adminv1.ViewResponse, error)
	verify func(*adminv1.VerifyRequest, grpc.ServerStreamingServer[adminv1.VerifyResponse]) error
	why    func(*adminv1.WhyRequest) (*adminv1.WhyResponse, error)
	links  func(*adminv1.LinksRequest) *adminv1.LinksResponse
	top    func() (*adminv1.TopResponse, error)
	doctor func(*adminv1.DoctorRequest, grpc.ServerStreamingServer[adminv1.DoctorResponse]) error

	examine   func(*adminv1.ExamineRequest) *adminv1.ExamineResponse
	bugReport func(*adminv1.BugReportRequest, grpc.ServerStreamingServer[adminv1.BugReportResponse]) error

	start       func(*adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error)
	rollouts    func(*adminv1.RolloutsRequest, grpc.ServerStreamingServer[adminv1.RolloutsResponse]) error
	steer       func(*adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error)
	policies    func() (*adminv1.PoliciesResponse, error)
	setPolicies func(*adminv1.SetPoliciesRequest) (*adminv1.SetPoliciesResponse, error)
	plans       func() (*adminv1.PlansResponse, error)
	setPlan     func(*adminv1.SetPlanRequest) (*adminv1.SetPlanResponse, error)
	freeze      func(*adminv1.SetFreezeRequest) (*adminv1.SetFreezeResponse, error)

	access    func() (*adminv1.AccessResponse, error)
	setAccess func(*adminv1.SetAccessRequest) (*adminv1.SetAccessResponse, error)
	calls     func(*adminv1.CallsRequest, grpc.ServerStreamingServer[adminv1.CallsResponse]) error

	createToken  func(*adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error)
	tokens       []*catalogv1.JoinToken
	deletedToken []byte
}

func (f *fake) Calls(r *adminv1.CallsRequest, s grpc.ServerStreamingServer[adminv1.CallsResponse]) error {
	if f.calls == nil {
		return unimplemented()
	}
	return f.calls(r, s)
}

func (f *fake) CreateToken(_ context.Context, r *adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error) {
	if f.createToken == nil {
		return nil, unimplemented()
	}
	return f.createToken(r)
}

func (f *fake) Tokens(context.Context, *adminv1.TokensRequest) (*adminv1.TokensResponse, error) {
	return &adminv1.TokensResponse{Tokens: f.tokens}, nil
}

func (f *fake) DeleteToken(_ context.Context, r *adminv1.DeleteTokenRequest) (*adminv1.DeleteTokenResponse, error) {
	f.deletedToken = r.GetKey()
	return &adminv1.DeleteTokenResponse{}, nil
}

func (f *fake) Access(context.Context, *adminv1.AccessRequest) (*adminv1.AccessResponse, error) {
	if f.access == nil {
		return nil, unimplemented()
	}
	return f.access()
}

func (f *fake) SetAccess(_ context.Context, r *adminv1.SetAccessRequest) (*adminv1.SetAccessResponse, error) {
	if f.setAccess == nil {
		return nil, unimplemented()
	}
	return f.setAccess(r)
}

func (f *fake) StartRollout(_ context.Context, r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
	if f.start == nil {
		return nil, unimplemented()
	}
	return f.start(r)
}

func (f *fake) Rollouts(r *adminv1.RolloutsRequest, s grpc.ServerStreamingServer[adminv1.RolloutsResponse]) error {
	if f.rollouts == nil {
		return unimplemented()
	}
	return f.rollouts(r, s)
}

func (f *fake) SteerRollout(_ context.Context, r *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
	if f.steer == nil {
		return nil, unimplemented()
	}
	return f.steer(r)
}

func (f *fake) Policies(context.Context, *adminv1.PoliciesRequest) (*adminv1.PoliciesResponse, error) {
	if f.policies == nil {
		return nil, unimplemented()
	}
	return f.policies()
}

func (f *fake) SetPolicies(_ context.Context, r *adminv1.SetPoliciesRequest) (*adminv1.SetPoliciesResponse, error) {
	if f.setPolicies == nil {
		return nil, unimplemented()
	}
	return f.setPolicies(r)
}

func (f *fake) Plans(context.Context, *adminv1.PlansRequest) (*adminv1.PlansResponse, error) {
	if f.plans == nil {
		return nil, unimplemented()
	}
	return f.plans()
}

func (f *fake) SetPlan(_ context.Context, r *adminv1.SetPlanRequest) (*adminv1.SetPlanResponse, error) {
	if f.setPlan == nil {
		return nil, unimplemented()
	}
	return f.setPlan(r)
}

func (f *fake) SetFreeze(_ context.Context, r *adminv1.SetFreezeRequest) (*adminv1.SetFreezeResponse, error) {
	if f.freeze == nil {
		return nil, unimplemented()
	}
	return f.freeze(r)
}

func (f *fake) Why(_ context.Context, r *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	if f.why == nil {
		return nil, unimplemented()
	}
	return f.why(r)
}

func (f *fake) Top(context.Context, *adminv1.TopRequest) (*adminv1.TopResponse, error) {
	if f.top == nil {
		return nil, unimplemented()
	}
	return f.top()
}

func (f *fake) Examine(ctx context.Context, r *adminv1.ExamineRequest) (*adminv1.ExamineResponse, error) {
	if f.examine == nil {
		return f.UnimplementedAdminServiceServer.Examine(ctx, r)
	}
	return f.examine(r), nil
}

func (f *fake) BugReport(r *adminv1.BugReportRequest, s grpc.ServerStreamingServer[adminv1.BugReportResponse]) error {
	if f.bugReport == nil {
		return f.UnimplementedAdminServiceServer.BugReport(r, s)
	}
	return f.bugReport(r, s)
}

func (f *fake) Doctor(r *adminv1.DoctorRequest, s grpc.ServerStreamingServer[adminv1.DoctorResponse]) error {
	if f.doctor == nil {
		return unimplemented()
	}
	return f.doctor(r, s)
}

func (f *fake) View(_ context.Context, r *adminv1.ViewRequest) (*adminv1.ViewResponse, error) {
	if f.view == nil {
		return nil, unimplemented()
	}
	return f.view(r)
}

func (f *fake) Verify(r *adminv1.VerifyRequest, s grpc.ServerStreamingServer[adminv1.VerifyResponse]) error {
	if f.verify == nil {
		return unimplemented()
	}
	return f.verify(r, s)
}

func (f *fake) Unpublish(_ context.Context, r *adminv1.UnpublishRequest) (*adminv1.UnpublishResponse, error) {
	if f.unpublish == nil {
		return nil, unimplemented()
	}
	return f.unpublish(r)
}

func (f *fake) Undo(_ context.Context, r *adminv1.UndoRequest) (*adminv1.UndoResponse, error) {
	if f.undo == nil {
		return nil, unimplemented()
	}
	return f.undo(r)
}

func (f *fake) Conflicts(context.Context, *adminv1.ConflictsRequest) (*adminv1.ConflictsResponse, error) {
	if f.conflicts == nil {
		return nil, unimplemented()
	}
	return f.conflicts()
}

func (f *fake) Deletions(context.Context, *adminv1.DeletionsRequest) (*adminv1.DeletionsResponse, error) {
	if f.deletions == nil {
		return nil, unimplemented()
	}
	return f.deletions()
}

func (f *fake) AllowDeletions(_ context.Context, r *adminv1.AllowDeletionsRequest) (*adminv1.AllowDeletionsResponse, error) {
	if f.allow == nil {
		return nil, unimplemented()
	}
	return f.allow(r)
}

func (f *fake) RestoreDeletions(_ context.Context, r *adminv1.RestoreDeletionsRequest) (*adminv1.RestoreDeletionsResponse, error) {
	if f.restore == nil {
		return nil, unimplemented()
	}
	return f.restore(r)
}

func (f *fake) SettleConflict(_ context.Context, r *adminv1.SettleConflictRequest) (*adminv1.SettleConflictResponse, error) {
	if f.settle == nil {
		return nil, unimplemented()
	}
	return f.settle(r)
}

func unimplemented() error { return status.Error(codes.Unimplemented, "unknown method") }

func (f *fake) Publish(r *adminv1.PublishRequest, s grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
	if f.publish == nil {
		return unimplemented()
	}
	return f.publish(r, s)
}

func (f *fake) Tree(r *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	if f.tree == nil {
		return unimplemented()
	}
	return f.tree(r, s)
}

func (f *fake) Where(r *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
	if f.where == nil {
		return unimplemented()
	}
	return f.where(r, s)
}

func (f *fake) Images(r *adminv1.ImagesRequest, s grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
	if f.images == nil {
		return unimplemented()
	}
	return f.images(r, s)
}

func (f *fake) Events(r *adminv1.EventsRequest, s grpc.ServerStreamingServer[adminv1.EventsResponse]) error {
	if f.events == nil {
		return unimplemented()
	}
	return f.events(r, s)
}

func (f *fake) Members(ctx context.Context, _ *adminv1.MembersRequest) (*adminv1.MembersResponse, error) {
	if f.members == nil {
		return nil, unimplemented()
	}
	return f.members(ctx)
}

func (f *fake) Version(ctx context.Context, _ *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	if f.version == nil {
		return nil, unimplemented()
	}
	return f.version(ctx)
}

func (f *fake) AddMember(_ context.Context, r *adminv1.AddMemberRequest) (*adminv1.AddMemberResponse, error) {
	if f.add == nil {
		return nil, unimplemented()
	}
	return f.add(r)
}

func (f *fake) RemoveMember(_ context.Context, r *adminv1.RemoveMemberRequest) (*adminv1.RemoveMemberResponse, error) {
	if f.remove == nil {
		return nil, unimplemented()
	}
	return f.remove(r)
}

func (f *fake) ForgetGroup(_ context.Context, r *adminv1.ForgetGroupRequest) (*adminv1.ForgetGroupResponse, error) {
	if f.forget == nil {
		return nil, unimplemented()
	}
	return f.forget(r)
}

func (f *fake) Lead(_ context.Context, r *adminv1.LeadRequest) (*adminv1.LeadResponse, error) {
	if f.lead == nil {
		return nil, unimplemented()
	}
	return f.lead(r)
}

// serve runs a fake until the test ends or stop is called.
func serve(t *testing.T, f adminv1.AdminServiceServer, l net.Listener, id *identity.Source) (stop func()) {
	t.Helper()
	var opts []grpc.ServerOption
	if id != nil {
		opts = append(opts, grpc.Creds(credentials.NewTLS(id.ServerTLS())))
	}
	s := grpc.NewServer(opts...)
	adminv1.RegisterAdminServiceServer(s, f)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := s.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) { // a short test may end first
			t.Errorf("serving: %v", err)
		}
	}()
	stop = sync.OnceFunc(func() { s.Stop(); <-done })
	t.Cleanup(stop)
	return stop
}

func listenUnix(t *testing.T) net.Listener {
	t.Helper()
	dir, err := os.MkdirTemp("", "fctl") // the path of a socket is limited, and t.TempDir can be longer
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	l, err := net.Listen("unix", filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func listenTCP(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// onSocket serves an agent on a unix socket and returns its address.
func onSocket(t *testing.T, f adminv1.AdminServiceServer) string {
	t.Helper()
	l := listenUnix(t)
	serve(t, f, l, nil)
	return "unix:" + l.Addr().String()
}

// locked is a buffer that is safe for concurrent use.
type locked struct {
	mu  sync.Mutex
	b   bytes.Buffer
	see chan struct{}
}

func newLocked() *locked { return &locked{see: make(chan struct{}, 1)} }

func (l *locked) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case l.see <- struct{}{}:
	default:
	}
	return l.b.Write(p)
}

func (l *locked) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// await waits until the text is written.
func (l *locked) await(t *testing.T, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for !strings.Contains(l.String(), text) {
		select {
		case <-l.see:
		case <-ctx.Done():
			t.Fatalf("no %q in %q", text, l.String())
		}
	}
}

// result of a run.
type result struct {
	code     int
	out, err string
}

// runTyping runs a command with a user who types at a terminal.
func runTyping(t *testing.T, typed string, args ...string) result {
	t.Helper()
	out, errs := newLocked(), newLocked()
	a := newApp(strings.NewReader(typed), out, errs, func(string) string { return "" })
	a.canAsk = true
	return result{a.run(t.Context(), args), out.String(), errs.String()}
}

func runWith(ctx context.Context, env map[string]string, args ...string) result {
	out, errs := newLocked(), newLocked()
	code := run(ctx, args, strings.NewReader(""), out, errs, func(k string) string { return env[k] })
	return result{code, out.String(), errs.String()}
}

func runCtl(t *testing.T, args ...string) result {
	t.Helper()
	return runWith(t.Context(), map[string]string{"HOME": t.TempDir()}, args...)
}

// waitTimeout is the timeout for things that happen at once unless something is broken.
const waitTimeout = 20 * time.Second

const digestA = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"

func site(name, state string) *adminv1.SiteRef {
	return &adminv1.SiteRef{Site: name, Group: "hq", State: state, Want: digestA}
}

func treeOnce(groups ...*adminv1.TreeGroup) func(*adminv1.TreeRequest, grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	return func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		return s.Send(&adminv1.TreeResponse{AsOf: timestamppb.New(time.Unix(1_800_000_000, 0)), Groups: groups})
	}
}

func closedPort(t *testing.T) string {
	t.Helper()
	return ports.Closed(t)
}
