package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestPrivateProjects_AreNamed: headquarters names the private projects that sites serve without a login, as one problem.
func TestPrivateProjects_AreNamed(t *testing.T) { inWorld(t, testPrivateProjectsAreNamed) }

func testPrivateProjectsAreNamed(t *testing.T) {
	serveNetwork := func(cfg *config.Config, _ *env.Env) { // the addresses of the world count as loopback, and its names don't
		cfg.Registry.Listen, cfg.Fabric.Advertise = "0.0.0.0:5000", cfg.Site+":7401"
	}
	sites := prepareSites(t,
		spec{name: "hq-a", group: "hq", fake: true, harbor: true},
		spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true},
		spec{name: "hn-a", group: "hq/hn", edit: serveNetwork, extra: "subscribe: {exclude: [\"payroll/**\"]}\n"},
		spec{name: "sanya-a", group: "hq/hn/sanya", edit: serveNetwork})
	hq := sites["hq-a"]
	setPublic := func(s *site, project string, public bool) {
		s.faulty.SetProject(project, harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
	}
	setPublic(hq, "payroll", false)
	setPublic(hq, "unused", false)
	setPublic(hq, "shop", true)
	for _, s := range sites {
		s.start()
	}
	hq.waitReady()
	for _, ref := range []string{"payroll/app:1", "shop/web:1"} {
		digest := hq.push(ref, image(1<<10, 1))
		time.Sleep(10 * time.Minute) // this Harbor sends no webhooks
		sites["gd-a"].waitServes(ref, digest)
	}
	lists := func(projects string, groups ...string) {
		t.Helper()
		within(t, 10*time.Minute, "the problem has "+projects, func() error {
			var got view.Problem
			for _, p := range hq.agent.listedProblems() {
				if p.Cause == "private-open" {
					got = p
				}
			}
			if got.Args["projects"] != projects || !slices.Equal(got.Affected, groups) {
				return fmt.Errorf("it is %+v", got)
			}
			return nil
		})
	}
	lists("payroll", "hq/hn/sanya")

	setPublic(hq, "shop", false) // the province's Harbor got it while it was public
	lists("payroll, shop", "hq/gd", "hq/hn", "hq/hn/sanya")
	setPublic(sites["gd-a"], "shop", false)
	lists("payroll, shop", "hq/hn", "hq/hn/sanya")

	var docs []*catalogv1.GroupConfig
	for _, text := range []string{"{name: city}\nspec: {groups: [hq/hn/sanya], pull: {private: report}}",
		"{name: all}\nspec: {groups: ['hq/**'], pull: {private: open}}"} {
		doc, err := plan.ParseGroup("groups.yaml", []byte("apiVersion: fanout/v1\nkind: Group\nmetadata: "+text))
		must(t, err)
		docs = append(docs, doc)
	}
	_, err := hq.admin.ApplySettings(t.Context(), &adminv1.ApplySettingsRequest{Groups: docs})
	must(t, err)
	lists("payroll, shop", "hq/hn/sanya")

	hq.applyPull("{login: [shop/web]}") // the embedded registries obey, and this Harbor can't
	setPublic(sites["gd-a"], "shop", true)
	lists("payroll, shop", "hq/gd", "hq/hn/sanya")
	setPublic(sites["gd-a"], "shop", false)

	city := sites["sanya-a"]
	city.stop()
	city.edit = nil // only its own machine can pull
	city.start()
	lists("")
}
