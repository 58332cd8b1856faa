package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// shadowed is an agent of a fabric with the site gd-a in shadow mode, beside the registry at an address.
type shadowed struct {
	harbor string // address of the first Harbor
	fake
	server  string // its socket
	address string
	central string      // registry of headquarters
	rule    func() bool // reports whether a rule of Harbor is enabled
	names   []*treev1.RegistryName
	// province is a site between headquarters and gd-a, if it is set.
	province *adminv1.TreeMember
	images   []string
	pending  []string
	// lost are refs that hq-a lacks. With any, it is in shadow mode, and sends each in a response of its own.
	lost []string
	// demand is what the group of gd-a subscribes to, and keep how many tags it keeps; nil and 0: all.
	demand []string
	keep   uint32
	// deletes is publish.deletes of headquarters.
	deletes string
	// shown is what the registry of gd-a shows of pending images by now.
	shown  map[string]string
	grants []*catalogv1.Grant
	// ctx is that of the commands. interrupt ends it, and is called when headquarters should publish, if it is set.
	ctx       context.Context
	interrupt func()

	mu   sync.Mutex
	away bool
	live bool // the site is not in shadow mode
	// degraded is why it is, if it is.
	degraded string
	taken    []string
	// about has what was taken over; without it, that is app/** at gd-a.
	about map[string]*adminv1.TakeOverRequest
	at    map[string]time.Time
	log   []string // what was asked, and whether the rule was enabled then
}

func (s *shadowed) note(what string) {
	if s.rule() {
		what += " while Harbor replicates"
	}
	s.log = append(s.log, what)
}

func (s *shadowed) Tree(_ *adminv1.TreeRequest, stream grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	gd := &adminv1.TreeMember{Site: "gd-a", State: "synced", Registry: s.address, RegistryNames: s.names, Shadow: &treev1.Shadow{TakenOver: slices.Clone(s.taken)}}
	if s.away {
		gd.State, gd.LastContact = "unreachable", timestamppb.New(time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC))
	}
	if s.degraded != "" {
		gd.State, gd.Reason, gd.Trouble = "degraded", s.degraded, &treev1.Trouble{Summary: s.degraded, Mend: "set registry.username"}
	}
	if s.live {
		gd.Shadow = nil
	}
	groups := []*adminv1.TreeGroup{{Group: "hq", Members: []*adminv1.TreeMember{{Site: "hq-a", State: "synced", Registry: s.central}}},
		{Group: "hq/gd", Parent: "hq", Members: []*adminv1.TreeMember{gd}}}
	if len(s.lost) > 0 {
		groups[0].Members[0].Shadow = &treev1.Shadow{}
	}
	if s.province != nil {
		groups = append(groups, &adminv1.TreeGroup{Group: "hq/south", Parent: "hq", Members: []*adminv1.TreeMember{s.province}})
	}
	return stream.Send(&adminv1.TreeResponse{AsOf: timestamppb.Now(), Groups: groups})
}

func (s *shadowed) Images(_ *adminv1.ImagesRequest, stream grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
	for _, ref := range s.images {
		if err := stream.Send(&adminv1.ImagesResponse{Ref: ref, Digest: digestA}); err != nil {
			return err
		}
	}
	return nil
}

func (s *shadowed) Publish(r *adminv1.PublishRequest, stream grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.interrupt != nil {
		s.interrupt()
		return status.Error(codes.Canceled, "interrupted")
	}
	if r.GetRef() == "app/gone:1" {
		return status.Error(codes.NotFound, "deleted")
	}
	s.note("publish " + r.GetRef())
	return stream.Send(&adminv1.PublishResponse{Ref: r.GetRef(), Revision: 1, Done: true})
}

func (s *shadowed) TakeOver(_ context.Context, r *adminv1.TakeOverRequest) (*adminv1.TakeOverResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.GetUndo() {
		s.note("give back " + r.GetRule())
		s.taken = slices.DeleteFunc(s.taken, func(rule string) bool { return rule == r.GetRule() })
	} else {
		s.note("take over " + strings.Join(r.GetRepositories(), " ") + " at " + strings.Join(r.GetSites(), " "))
		if !slices.Contains(s.taken, r.GetRule()) {
			s.taken = append(s.taken, r.GetRule())
		}
		if s.about == nil {
			s.about, s.at = map[string]*adminv1.TakeOverRequest{}, map[string]time.Time{}
		}
		s.about[r.GetRule()], s.at[r.GetRule()] = r, time.Now()
	}
	return &adminv1.TakeOverResponse{}, nil
}

func (s *shadowed) Pending(req *adminv1.PendingRequest, stream grpc.ServerStreamingServer[adminv1.PendingResponse]) error {
	if req.GetSite() == "hq-a" {
		for _, ref := range s.lost {
			at := &adminv1.SiteRef{State: "accepted", Want: digestA, Reason: "would deliver " + ref}
			if err := stream.Send(&adminv1.PendingResponse{Site: "hq-a", RefsTotal: uint64(len(s.lost)),
				Refs: []*adminv1.PendingAtSite{{Ref: ref, At: at}}}); err != nil || !req.GetAll() {
				return err
			}
		}
		return nil
	}
	r := &adminv1.PendingResponse{Site: "gd-a", RefsTotal: uint64(len(s.pending))}
	for _, ref := range s.pending {
		at := &adminv1.SiteRef{Site: "gd-a", State: "accepted", Reason: "would deliver " + ref}
		if s.shown != nil {
			at.Want = digestA
		}
		r.Refs = append(r.Refs, &adminv1.PendingAtSite{Ref: ref, At: at})
	}
	return stream.Send(r)
}

func (s *shadowed) Receipts(_ context.Context, r *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	out := &adminv1.ReceiptsResponse{}
	for _, ref := range r.GetRefs() {
		out.Receipts = append(out.Receipts, &adminv1.DeliveryReceipt{Ref: ref, Asked: len(r.GetNonce()) > 0 && s.shown != nil, Shown: s.shown[ref]})
	}
	return out, nil
}

func (s *shadowed) Describe(_ context.Context, r *adminv1.DescribeRequest) (*adminv1.DescribeResponse, error) {
	if r.GetName() == "group/hq" {
		publish := &catalogv1.PublishSettings{Deletes: s.deletes}
		return &adminv1.DescribeResponse{Settings: &catalogv1.GroupSettings{Publish: publish}}, nil
	}
	if r.GetName() == "group/hq/south" { // rules leave from there
		return &adminv1.DescribeResponse{}, nil
	}
	if r.GetName() != "group/hq/gd" {
		return nil, status.Errorf(codes.NotFound, "no group, site or ref %q", r.GetName())
	}
	out := &adminv1.DescribeResponse{Keep: s.keep}
	if s.demand != nil {
		out.Demand = &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: s.demand}}}
	}
	return out, nil
}

func (s *shadowed) Access(context.Context, *adminv1.AccessRequest) (*adminv1.AccessResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	table := &catalogv1.Access{Grants: s.grants}
	for _, rule := range s.taken {
		about := s.about[rule]
		if about == nil {
			about = &adminv1.TakeOverRequest{Sites: []string{"gd-a"}, Repositories: []string{"app/**"}}
		}
		for _, pattern := range about.GetRepositories() {
			t := catalog.Takeover{Rule: rule, Sites: about.GetSites(), Repository: pattern}
			r := &catalogv1.Revocation{Id: t.ID()}
			if at, known := s.at[rule]; known {
				r.At = timestamppb.New(at)
			}
			table.Revocations = append(table.Revocations, r)
		}
	}
	return &adminv1.AccessResponse{Access: table}, nil
}

// set changes the fabric.
func (s *shadowed) set(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *shadowed) steps() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.log = nil }()
	return s.log
}

// newShadowed returns a Harbor with a rule, for app/** to gd-a if nothing else is said, and a fabric that could replace
// it.
func newShadowed(t *testing.T, rule harbortest.Rule) (h *harbortest.Harbor, c *harbor.Client, fabric *shadowed, run func(args ...string) result) {
	t.Helper()
	h, url := startHarbor(t)
	rule.Name, rule.To, rule.Address, rule.Deletion = "to-gd", h, "https://harbor.gd.example.com", true
	if rule.Repositories == "" {
		rule.Repositories = "app/**"
	}
	h.AddRule(rule)
	c, err := harbor.New(harbor.Config{URL: url, Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	fabric = &shadowed{harbor: url, ctx: t.Context(), deletes: "propagate", address: "https://harbor.gd.example.com:443", central: "https://hq.example.com", images: []string{"app/gone:1", "app/web:1", "base/os:1"},
		rule: func() bool { return len(enabledRules(t, c)) > 0 }}
	fabric.server = onSocket(t, fabric)
	return h, c, fabric, func(args ...string) result { return fabric.run(t, append(args, "--url", url)...) }
}

// run runs a command as an administrator of the Harbor that it names.
func (s *shadowed) run(t *testing.T, args ...string) result {
	t.Helper()
	env := map[string]string{"HOME": t.TempDir(), harborPasswordVariable: harbortest.AdministratorPassword}
	return runWith(s.ctx, env, append([]string{"--server", s.server}, args...)...)
}

// ruleOf returns the first rule of a Harbor.
func ruleOf(t *testing.T, c *harbor.Client) harbor.Policy {
	defer c.Close()
	p, err := c.Policies(context.Background())
	if err != nil {
		t.Error(err)
		return harbor.Policy{}
	}
	return p[0]
}

// enabledRules returns the names of a Harbor's rules that are enabled.
func enabledRules(t *testing.T, c *harbor.Client) (names []string) {
	defer c.Close()
	policies, err := c.Policies(context.Background())
	if err != nil {
		t.Error(err)
	}
	for _, p := range policies {
		if p.Enabled {
			names = append(names, p.Name)
		}
	}
	return names
}
