package agent

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// attach sends a hello and returns the first answer.
func attach(t *testing.T, c treev1.TreeServiceClient, group, site string) (*treev1.AttachResponse, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	stream, err := c.Attach(ctx)
	must(t, err)
	hello := &treev1.Hello{Group: group, Site: site}
	if err := stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}}); err != nil &&
		!errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return stream.Recv()
}

// TestCallers_OnlySitesAttach: a person's certificate is not good for a group, also not for the person's own.
func TestCallers_OnlySitesAttach(t *testing.T) { inWorld(t, testCallersOnlySitesAttach) }

func testCallersOnlySitesAttach(t *testing.T) {
	s := runSecured(t)
	const city = "hq/gd/sz"
	if r, err := attach(t, s.clientAs(identity.ID{Group: city, Site: "sz-a"}), city, "sz-a"); r.GetWelcome() == nil {
		t.Errorf("a site of the group: %v, %v", r, err)
	}
	for _, site := range []string{"", "bob", "sz-a"} {
		r, err := attach(t, s.clientAs(identity.ID{Group: city, User: "bob"}), city, site)
		if c := status.Code(err); c != codes.PermissionDenied && c != codes.InvalidArgument {
			t.Errorf("a user as site %q: %v, %v", site, r, err)
		}
	}
	tunnel, err := s.clientAs(identity.ID{Group: city, User: "bob"}).Tunnel(t.Context())
	must(t, err)
	if err := tunnel.Send(&treev1.TunnelRequest{Kind: &treev1.TunnelRequest_Hello{
		Hello: &treev1.TunnelHello{Group: city}}}); err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	if r, err := tunnel.Recv(); err == nil {
		t.Errorf("a user opened a tunnel: %v", r)
	}
}

// TestCallers_Identify: members get the addresses of each other, and groups below get whether there is a
// parent. Others are refused.
func TestCallers_Identify(t *testing.T) { inWorld(t, testCallersIdentify) }

func testCallersIdentify(t *testing.T) {
	s := runSecured(t)
	for _, c := range []struct {
		id            identity.ID
		parent, names bool
	}{
		{identity.ID{Group: "hq/gd", Site: "gd-b"}, true, true},
		{identity.ID{Group: "hq/gd/sz", Site: "sz-a"}, true, false},
		{identity.ID{Group: "hq/hn", Site: "hn-a"}, false, false},
		{identity.ID{Group: "hq", Site: "hq-a"}, false, false},
		{identity.ID{Group: "hq/gd", User: "bob"}, false, false},
		{identity.ID{User: "alice"}, false, false},
	} {
		r, err := s.clientAs(c.id).Identify(t.Context(), &treev1.IdentifyRequest{})
		if parent := r.GetRoot() != "" && r.GetGroup() == "hq/gd"; parent != c.parent {
			t.Errorf("%s: it gets a parent: %v, want %v (%v)", c.id, parent, c.parent, err)
		}
		if names := len(r.GetMembers())+len(r.GetFounding()) > 0; names != c.names {
			t.Errorf("%s: it gets the members: %v, want %v: %v", c.id, names, c.names, r)
		}
	}
}

// TestCallers_OnlyMembersFollow: a certificate for the group is not enough to take part in it. Only members are
// followed, propose changes or speak with raft.
func TestCallers_OnlyMembersFollow(t *testing.T) { inWorld(t, testCallersOnlyMembersFollow) }

func testCallersOnlyMembersFollow(t *testing.T) {
	s := runSecured(t)
	for _, id := range []identity.ID{{Group: "hq/gd", Site: "gd-x"}, {Group: "hq/gd", User: "gd-a"},
		{Group: "hq/gd/sz", Site: "gd-a"}} {
		for _, site := range []string{"gd-a", "gd-x", ""} {
			c := s.clientAs(id)
			stream, err := c.Follow(t.Context())
			must(t, err)
			if err := stream.Send(&treev1.FollowRequest{Member: &catalogv1.Member{Site: site}}); err != nil &&
				!errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
			if r, err := stream.Recv(); err == nil {
				t.Errorf("%s follows as %q: %v", id, site, r)
			}
			if r, err := c.Propose(t.Context(), &treev1.ProposeRequest{Site: site}); err == nil {
				t.Errorf("%s proposes as %q: %v", id, site, r)
			}
			if r, err := c.Vouch(t.Context(), &treev1.VouchRequest{Site: site}); err == nil {
				t.Errorf("%s asks as %q: %v", id, site, r)
			}
		}
	}
}
