package agent

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestOtherKinds: a user gives a group instead of a site, a site instead of a ref, or both in the wrong
// order. The error has the right command. The error for an unknown name lists similar names.
func TestOtherKinds(t *testing.T) { inWorld(t, testOtherKinds) }

func testOtherKinds(t *testing.T) {
	hq := runTree(t, nil, "hq", "hq/gd")["hq"]
	hq.push("team/app:1.0")
	eventually(t, "headquarters knows the ref and the province", func() error {
		_, known := hq.overview.FindRef("team/app:1.0")
		if !known || !slices.ContainsFunc(hq.Node.Health().Sites, func(h *treev1.SiteHealth) bool { return h.GetSite() == "s1" }) {
			return errors.New("not yet")
		}
		return nil
	})
	s := hq.admin
	why := func(ref, site string) error {
		_, err := s.Why(t.Context(), &adminv1.WhyRequest{Ref: ref, Site: site})
		return err
	}
	where := func(ref string) error {
		return s.Where(&adminv1.WhereRequest{Ref: ref}, &recordingStream[adminv1.WhereResponse]{ctx: t.Context()})
	}
	tree := func(group string) error {
		return s.Tree(&adminv1.TreeRequest{Group: group}, &recordingStream[adminv1.TreeResponse]{ctx: t.Context()})
	}
	verify := func(site string) error {
		return s.Verify(&adminv1.VerifyRequest{Site: site}, &recordingStream[adminv1.VerifyResponse]{ctx: t.Context()})
	}
	for _, c := range []struct {
		name string
		err  error
		want string
	}{
		{"why, swapped", why("s1", "team/app:1.0"), "the site comes last: run 'fanoutctl why team/app:1.0 s1'"},
		{"why, a group for the site", why("team/app:1.0", "hq/gd"), "hq/gd is a group, not a site; run 'fanoutctl why team/app:1.0 s1'"},
		{"why, a group for the ref", why("hq/gd", "s1"), "hq/gd is a group, not a ref; to see its sites, run 'fanoutctl tree hq/gd'"},
		{"why, two refs", why("team/app:1.0", "team/app:1.0"), "team/app:1.0 is a ref, not a site; to see where it is, run 'fanoutctl where team/app:1.0'"},
		{"why, no such site", why("team/app:1.0", "s9"), `no site "s9" is known here; 'fanoutctl tree' lists them; similar names: s0, s1`},
		{"where, no tag", where("team/app"), "team/app:latest is not in the catalog; 'fanoutctl images' lists what is; similar names: team/app:1.0"},
		{"where, a group's last name", where("gd"), "hq/gd is a group, not a ref; to see its sites, run 'fanoutctl tree hq/gd'"},
		{"where, a site", where("s1"), "s1 is a site of hq/gd, not a ref; to see what it lacks, run 'fanoutctl describe s1'"},
		{"tree, a site", tree("s1"), "s1 is a site of hq/gd, not a group; run 'fanoutctl describe s1' or 'fanoutctl tree hq/gd'"},
		{"tree, a ref", tree("team/app:1.0"), "team/app:1.0 is a ref, not a group; run 'fanoutctl where team/app:1.0'"},
		{"tree, no such group", tree("hq/ge"), `no group "hq/ge" is known here; 'fanoutctl tree' lists them; similar names: hq/gd, hq`},
		{"verify, a group", verify("hq/gd"), "hq/gd is a group, not a site; run 'fanoutctl verify s1'"},
		{"verify, a group's last name", verify("gd"), "hq/gd is a group, not a site; run 'fanoutctl verify s1'"},
	} {
		if status.Code(c.err) != codes.NotFound || status.Convert(c.err).Message() != c.want {
			t.Errorf("%s: %v\nwant %s", c.name, c.err, c.want)
		}
	}
	if err := where("team/app@sha256:" + strings.Repeat("0", 64)); status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), "is not pinned, and no tag has it; to keep it") {
		t.Errorf("of a digest: %v", err)
	}
}
