package tree_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/tree"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// behindNAT makes a site reach none of the addresses that its parents advertise. Its configuration gets a forwarded
// port for each of the exposed ones. It returns those addresses by site.
func (s *site) behindNAT(parents []*site, exposed ...*site) map[string]string {
	s.detour, s.cfg.Parents = map[string]string{}, nil
	for _, p := range parents {
		s.detour[p.cfg.FabricAdvertise] = s.f.addr(7400) // nothing listens there
	}
	public := map[string]string{}
	for _, p := range exposed {
		addr := s.f.addr(17400)
		public[p.cfg.Site], s.detour[addr] = addr, p.cfg.FabricAdvertise
		s.cfg.Parents = append(s.cfg.Parents, addr)
	}
	return public
}

// sources returns the addresses at which a site asks its parents for content.
func (s *site) sources() map[string]string {
	out := map[string]string{}
	for _, p := range s.node.Roster().Parents {
		out[p.Site] = p.Addr
	}
	return out
}

func TestAttach_ParentsBehindNAT(t *testing.T) { inWorld(t, testAttachParentsBehindNAT) }

func testAttachParentsBehindNAT(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	others := slices.DeleteFunc(slices.Clone(hq), func(s *site) bool { return s == r })
	children := map[*site]map[string]string{}
	for name, exposed := range map[string][]*site{"root": {r}, "other": others[:1], "all": append(others, r)} {
		s := f.group("hq/"+name, []string{name})[0]
		s.cfg.ServeTunnel = serveHealth
		children[s] = s.behindNAT(hq, exposed...)
		s.start()
	}
	check := func(tag string) {
		root(t, hq).publish("app", tag, tag)
		for s, public := range children {
			until(t, "records reach "+s.cfg.Group, func() bool { return s.shows("app", tag, tag) })
			until(t, s.cfg.Group+" asks for content at the forwarded ports",
				func() bool { return maps.Equal(s.sources(), public) })
			until(t, "the root can call "+s.cfg.Group, func() bool {
				_, open := root(t, hq).node.Toward(s.cfg.Group)
				return open && through(s.cfg.Group, hq...) == nil
			})
		}
	}
	check("v1")
	if err := repeated(t, hq, func(ctx context.Context, n *tree.Node) error {
		_, err := n.Lead(ctx, others[1].cfg.Site)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	check("v2")
}

// TestRelay_ChecksTheCaller: the member that relays checks the child, and the root believes only members.
func TestRelay_ChecksTheCaller(t *testing.T) { inWorld(t, testRelayChecksTheCaller) }

func testRelayChecksTheCaller(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	for _, s := range hq {
		s.cfg.AuthorizePeer = func(_ context.Context, group, _ string) error {
			if group != "hq" {
				return errors.New("the certificate is for another site")
			}
			return nil
		}
	}
	f.start(three...)
	founded(t, root(t, hq))
	for _, s := range hq {
		for _, ctx := range []context.Context{t.Context(),
			metadata.AppendToOutgoingContext(t.Context(), "fanout-relay", "gd-a")} {
			until(t, s.cfg.Site+" refuses", func() bool {
				conn, err := s.dial(ctx, s.cfg.FabricAdvertise)
				if err != nil {
					t.Fatal(err)
				}
				stream, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
				if err != nil {
					return false
				}
				_ = stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{ // Recv returns the error
					Hello: &treev1.Hello{Group: "hq/gd", Site: "gd-a", Relay: true}}})
				resp, err := stream.Recv()
				if resp.GetWelcome() != nil {
					t.Fatalf("%s has let the caller in", s.cfg.Site)
				}
				return status.Code(err) == codes.PermissionDenied
			})
		}
	}
}

// TestRelay_LeavesHangingRoot: the child has no other address, and its own connection stays alive.
func TestRelay_LeavesHangingRoot(t *testing.T) { inWorld(t, testRelayLeavesHangingRoot) }

func testRelayLeavesHangingRoot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	r, gate := hq[0], hq[1]
	mute := newMute(t, f, r.cfg.FabricAdvertise)
	gate.detour = map[string]string{r.cfg.FabricAdvertise: mute.addr}
	gd := f.group("hq/gd", []string{"gd-a"})[0]
	gd.behindNAT(hq, gate)
	gd.cfg.Timeouts.Silence = 2 * timeout // silence alone does not end its stream
	f.start(three...)
	until(t, "hq-a leads", func() bool {
		_, _ = root(t, hq).node.Lead(t.Context(), r.cfg.Site) // the result is checked
		return r.node.IsRoot()
	})
	gd.start()
	until(t, "it is attached", func() bool { return gd.node.Roster().Parent == "hq" })
	mute.hang()
	r.kill()
	root(t, hq).publish("app", "v1", "1")
	until(t, "it follows the next root", func() bool { return gd.shows("app", "v1", "1") })
}
