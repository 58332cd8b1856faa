package agent

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// TestWhere_AsksTheSites: where and describe show what the registries have now. The province signs its answers, and it
// would notice a change in its registry only a day later.
func TestWhere_AsksTheSites(t *testing.T) { inWorld(t, testWhereAsksTheSites) }

func testWhereAsksTheSites(t *testing.T) {
	ca := t.TempDir()
	must(t, identity.InitCA(ca, "example.com"))
	tls := func(group, site string) string {
		dir := t.TempDir()
		must(t, identity.Issue(ca, identity.ID{Group: group, Site: site}, identity.IssueOptions{OutDir: dir}))
		return fmt.Sprintf("tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com}\n", dir)
	}
	g := newGate(t, embeddedRegistry(t))
	tree := runTreeWith(t, map[string]*gate{"hq/gd": g}, map[string]string{
		"hq":    tls("hq", "s0"),
		"hq/gd": tls("hq/gd", "s1") + "sweep: {interval: 24h}\ndrift: {changed: report}\n",
	}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	first, second := hq.push("app/web:1"), hq.push("app/web:2")
	gd.waitServes("app/web:1", first)
	gd.waitServes("app/web:2", second)
	says := func(state, digest string) {
		t.Helper()
		eventually(t, "where says "+state, func() error {
			w, err := hq.whereIs("app/web:1")
			if err != nil {
				return err
			}
			for _, s := range w.GetSites() {
				if want := map[string]string{"s0": first, "s1": digest}[s.GetSite()]; s.GetDigest() != want || s.GetSite() == "s1" && s.GetState() != state ||
					!s.GetConfirmed() && s.GetState() == "delivered" {
					return fmt.Errorf("it says %v", s)
				}
			}
			d, err := hq.admin.Describe(t.Context(), &adminv1.DescribeRequest{Name: "app/web:1"})
			if err != nil {
				return err
			}
			digests := func(sites []*adminv1.SiteRef) (out []string) {
				for _, s := range sites {
					out = append(out, s.GetSite()+" "+s.GetState()+" "+s.GetDigest())
				}
				return out
			}
			if d := cmp.Diff(digests(w.GetSites()), digests(d.GetSites())); d != "" {
				return fmt.Errorf("describe says something else: %s", d)
			}
			return nil
		})
	}
	says("delivered", first)

	from, err := name.ParseReference(gd.reg+"/app/web:2", name.Insecure)
	must(t, err)
	image, err := remote.Get(from, viaTestNetwork(t))
	must(t, err)
	must(t, remote.Tag(from.Context().Tag("1"), image, viaTestNetwork(t)))
	says("drifted", second)
}
