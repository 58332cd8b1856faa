package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestPastedNames: refs and groups are understood as people copy them from elsewhere, in every request. An exact name
// wins, and if several are meant, the error lists them.
func TestPastedNames(t *testing.T) { inWorld(t, testPastedNames) }

func testPastedNames(t *testing.T) {
	addr := freeAddr(t)
	city := &gate{url: "http://" + addr, config: fmt.Sprintf(`{type: embedded, listen: %q, names: [{match: "team/**", as: "mirror/**"}]}`, addr)}
	tree := runTree(t, map[string]*gate{"hq/gd/sz": city}, "hq", "hq/gd", "hq/gd/sz")
	hq := tree["hq"]
	first := hq.push("team/app:1.0")
	hq.push("team/app:2.0")
	hq.push("web/app:1")
	hq.push("quay.io/tool:1") // a project with a dot in its name
	hq.push("tool:1")
	client := adminv1.NewAdminServiceClient(dialGRPC(t, hq.Config.Fabric.Socket, nil))
	images := func() (out []string) {
		stream, err := client.Images(t.Context(), &adminv1.ImagesRequest{})
		for err == nil {
			var x *adminv1.ImagesResponse
			if x, err = stream.Recv(); err == nil {
				out = append(out, fmt.Sprintf("%s %d/%d", x.GetRef(), x.GetDelivered(), x.GetSites()))
			}
		}
		return out
	}
	const all = "quay.io/tool:1 3/3, team/app:1.0 3/3, team/app:2.0 3/3, tool:1 3/3, web/app:1 3/3"
	eventually(t, "all images are everywhere", func() error {
		if got := strings.Join(images(), ", "); got != all {
			return errors.New(got)
		}
		return nil
	})

	if names := hq.overview.Tree("").GetGroups()[2].GetMembers()[0].GetRegistryNames(); len(names) != 1 || names[0].GetMatch() != "team/**" || names[0].GetAs() != "mirror/**" {
		t.Errorf("the tree has the names %v", names)
	}

	where := func(ref string) (string, error) {
		stream, err := client.Where(t.Context(), &adminv1.WhereRequest{Ref: ref, Reported: true})
		if err != nil {
			return "", err
		}
		r, err := stream.Recv()
		return r.GetRef(), err
	}
	why := func(site string) func(string) (string, error) {
		return func(ref string) (string, error) {
			r, err := client.Why(t.Context(), &adminv1.WhyRequest{Ref: ref, Site: site})
			return r.GetRef() + " " + r.GetSite(), err
		}
	}
	describe := func(name string) (string, error) {
		r, err := client.Describe(t.Context(), &adminv1.DescribeRequest{Name: name})
		return r.GetKind() + " " + r.GetName(), err
	}
	group := func(name string) (string, error) {
		stream, err := client.Tree(t.Context(), &adminv1.TreeRequest{Group: name})
		if err != nil {
			return "", err
		}
		r, err := stream.Recv()
		if err != nil {
			return "", err
		}
		return r.GetGroups()[0].GetGroup(), nil
	}
	undo := func(ref string) (string, error) {
		r, err := client.Undo(t.Context(), &adminv1.UndoRequest{Ref: ref})
		return r.GetRef(), err
	}
	for _, c := range []struct {
		name string
		call func(string) (string, error)
		text string
		want string // the answer, or a part of the error
	}{
		{"where, a host", where, "harbor.example.com/team/app:1.0", "team/app:1.0"},
		{"where, a host with a port", where, "harbor:5000/team/app:1.0", "team/app:1.0"},
		{"where, a project that looks like a host", where, "quay.io/tool:1", "quay.io/tool:1"},
		{"where, a name in a site's registry", where, "mirror/app:1.0", "team/app:1.0"},
		{"where, a digest", where, "team/app@" + first, "team/app:1.0"},
		{"where, a digest alone", where, first, "team/app:1.0"},
		{"where, another digest", where, "team/app:2.0@" + first, "is not " + first[:19] + " now"},
		{"where, no tag", where, "team/app", "team/app:2.0"},
		{"where, a page of Harbor", where, "https://h.example.com/harbor/projects/3/repositories/tool/artifacts-tab", `"tool" may be quay.io/tool or tool`},
		{"where, a page with a digest", where, "https://h/harbor/projects/3/repositories/tool/artifacts-tab/artifacts/" + first, `"tool" may be`},
		{"where, nothing like it", where, "harbor.example.com/none:1", "leave it out: none:1"},
		{"why, a group's last name", why("sz"), "harbor.example.com/team/app:1.0", "team/app:1.0 s2"},
		{"why, no such ref at a group", why("sz"), "team/nope:1", "team/nope:1 is not in the catalog"},
		{"why, no ref at a group", why("sz"), "team/app:", "is not a tag"},
		{"why, a site", why("s1"), "team/app", "team/app:2.0 s1"},
		{"describe, a group's last name", describe, "sz", "group hq/gd/sz"},
		{"describe, a host", describe, "harbor.example.com/team/app:1.0", "ref team/app:1.0"},
		{"describe, a site", describe, "s1", "site s1"},
		{"tree, a group's last name", group, "gd", "hq/gd"},
		{"tree, two names", group, "gd/sz", "hq/gd/sz"},
		{"tree, no group", group, "hn", `no group "hn" is known here`},
		{"a change takes no name of a site's registry", undo, "mirror/app:1.0", "a site's registry has team/app under this name"},
		{"a change, a host", undo, "harbor.example.com/team/app:1.0", "team/app:1.0"},
	} {
		got, err := c.call(c.text)
		if err != nil {
			got = status.Convert(err).Message()
		}
		if got != c.want && (err == nil || !strings.Contains(got, c.want)) {
			t.Errorf("%s: %s: got %q, want %q", c.name, c.text, got, c.want)
		}
	}
	hq.setStagedPolicy("prod/**")
	staged := hq.push("prod/app:7")
	eventually(t, "the digest of a push that waits can be promoted", func() error {
		r, err := client.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/app@" + staged}, As: "live", DryRun: true})
		if err == nil && r.GetRollout().GetItems()[0].GetSourceTag() != "7" {
			err = fmt.Errorf("%v", r)
		}
		return err
	})
}
