package tree_test

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// dialTest opens a connection that the site's cut method closes.
func (s *site) dialTest(addr string) (grpc.ClientConnInterface, error) {
	if s.conns == nil {
		s.conns = map[string]*grpc.ClientConn{}
	}
	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithContextDialer(s.f.dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err == nil {
		s.f.t.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

// fakeParent is a parent that accepts every child and then sends these records.
func fakeParent(t *testing.T, f *fabric, addr string, records *treev1.Records) (stop func()) {
	t.Helper()
	ln, err := f.listen(addr)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	treev1.RegisterTreeServiceServer(server, &badParent{records: records})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(ln)
	}()
	return func() {
		server.Stop()
		<-done
	}
}

type badParent struct {
	treev1.UnimplementedTreeServiceServer
	records *treev1.Records
}

func (p *badParent) Attach(stream grpc.BidiStreamingServer[treev1.AttachRequest, treev1.AttachResponse]) error {
	w := &treev1.Welcome{Group: "hq", Site: "hq-a", Position: position(5)}
	if err := stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Welcome{
		Welcome: w}}); err != nil {
		return err
	}
	if err := stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Records{
		Records: p.records}}); err != nil {
		return err
	}
	<-stream.Context().Done()
	return nil
}

// logFailedView logs the groups and sites of a view if the test has failed.
func logFailedView(t *testing.T, v *tree.HealthView) {
	if !t.Failed() {
		return
	}
	for _, g := range v.Groups {
		t.Log(g)
	}
	for _, s := range v.Sites {
		t.Log(s)
	}
}

func TestHealth_RollsUpToHeadquarters(t *testing.T) { inWorld(t, testHealthRollsUpToHeadquarters) }

func testHealthRollsUpToHeadquarters(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	gd := f.group("hq/gd", []string{"gd-a", "gd-b", "gd-c"}, three...)
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a", "gd-b", "gd-c")
	f.start("hq-a", "hq-b", "hq-c", "gd-a", "gd-b", "gd-c", "sz-a")
	all := append(append(append([]*site{}, hq...), gd...), sz...)
	for _, s := range all {
		s.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true}, nil)
	}
	ref := catalog.Ref{Repository: "app", Tag: "v1"}
	var v tree.HealthView
	at := func(what string, ok func() bool) {
		t.Helper()
		defer logFailedView(t, &v)
		until(t, what, func() bool { v = root(t, hq).node.Health(ref); return ok() })
	}
	at("all are synced", func() bool {
		ok := len(v.Groups) == 3 && len(v.Sites) == 7
		for _, g := range v.Groups {
			ok = ok && g.State == "synced"
		}
		return ok
	})
	if v.Groups[0].Group != "hq" || v.Groups[1].Group != "hq/gd" || v.Groups[2].Group != "hq/gd/sz" {
		t.Errorf("order of groups: %v", v.Groups)
	}
	first := groupOf(v, "hq").GetLastContact().AsTime()
	at("the last contact of the root's own group advances without changes",
		func() bool { return groupOf(v, "hq").GetLastContact().AsTime().After(first) })
	newest := hq[0].publish("app", "v1", "1")
	sz[0].node.Report(&treev1.SiteHealth{State: "syncing", Revision: newest},
		map[string]*treev1.PendingRef{"app:v1": {Revision: newest, State: "failed", Reason: "500"}})
	at("a pending ref is seen", func() bool {
		p := v.Pending("sz-a", ref)
		return p.GetReason() == "500" && siteOf(v, "sz-a").GetRevision() == newest &&
			groupOf(v, "hq/gd/sz").GetState() == "syncing"
	})
	sz[0].node.Report(&treev1.SiteHealth{State: "synced", Revision: newest}, nil)
	at("it is delivered", func() bool {
		return v.Pending("sz-a", ref) == nil && siteOf(v, "sz-a").GetState() == "synced"
	})

	// A member that is not the root dies, then the city.
	var victim *site
	for _, s := range gd {
		if s != root(t, gd) {
			victim = s
		}
	}
	victim.kill()
	sz[0].kill()
	at("they are unreachable, since when is known, and the others are not", func() bool {
		m, c, g := siteOf(v, victim.cfg.Site), siteOf(v, "sz-a"), groupOf(v, "hq/gd/sz")
		return m.GetState() == "unreachable" && m.LastContact != nil && c.GetState() == "unreachable" &&
			c.LastContact != nil && g.GetState() == "unreachable" &&
			siteOf(v, root(t, gd).cfg.Site).GetState() == "synced"
	})
	// The province's root dies as well. Another member becomes root and reports everything again.
	victim.start()
	victim.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true}, nil)
	at("it is back", func() bool { return siteOf(v, victim.cfg.Site).GetState() == "synced" })
	r := root(t, gd)
	r.kill()
	at("the new root speaks for the province", func() bool {
		return siteOf(v, r.cfg.Site).GetState() == "unreachable" &&
			siteOf(v, "sz-a").GetState() == "unreachable" && siteOf(v, victim.cfg.Site).GetState() == "synced"
	})
	// Headquarters restarts and still knows the unreachable sites.
	for _, s := range append(gd, hq...) {
		s.kill()
	}
	f.start(three...)
	at("a restarted headquarters knows who is away", func() bool {
		return len(v.Groups) == 3 && len(v.Sites) == 7 && groupOf(v, "hq/gd").GetState() == "unreachable" &&
			siteOf(v, "sz-a").GetState() == "unreachable" &&
			groupOf(v, "hq/gd/sz").GetState() == "unreachable"
	})
}
