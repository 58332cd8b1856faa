package agent

import (
	"errors"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

// The registry of a province accepts only names below mirror/. With registry.names, it gets all images there, and the
// city below gets them under their original names. If another image has the new name, the image waits until that one is
// gone. When the rules change, images are mounted under their new names, and stay under the old ones.
func TestOtherNamesAtASite(t *testing.T) { inWorld(t, testOtherNamesAtASite) }

func testOtherNamesAtASite(t *testing.T) {
	all := prepareSites(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/gd/sz"},
		spec{name: "gd-a", group: "hq/gd", own: true, extra: "sweep: {interval: 2s}\n"})
	hq, gd, sz := all["hq-a"], all["gd-a"], all["sz-a"]
	direct := "http://" + gd.addr(5000)
	g := newGate(t, serveHTTP(t, registrytest.NamesBelow("mirror")(proxyTo(t, direct))))
	gd.settings = strings.Replace(gd.settings, direct+`"`,
		g.url+`", names: [{match: "fanout/**", as: "mirror/fanout/**"}, {match: "library/**", as: "mirror/**"}]`, 1)
	for _, s := range []*site{hq, gd, sz} {
		s.start()
		s.waitReady()
	}
	const ref, renamed = "library/team/app:1", "mirror/team/app:1"
	app := hq.push(ref, image(1<<10, 2))
	gd.waitServes(renamed, app)
	sz.waitServes(ref, app)
	for name := range all {
		hq.waitRefStatus(ref, name, func(w view.Site) error {
			if (name == "gd-a") != (w.RegistryRef == renamed) {
				return errors.New("it has another name in the registry")
			}
			return inState("delivered")(w)
		})
	}
	if found := gd.differences(&adminv1.VerifyRequest{Site: gd.name}); found != nil {
		t.Error(found)
	}

	other := hq.push(renamed, image(1<<10, 1))
	sz.waitServes(renamed, other)
	hq.waitRefStatus(renamed, "gd-a", inState("failed", "library/team/app"))
	gd.waitServes(renamed, app)
	hq.unpublish(ref)
	gd.waitServes(renamed, other)

	web := hq.push("library/web:1", image(1<<10, 2))
	gd.waitServes("mirror/web:1", web)
	g.takeWrites()
	gd.restartWith(`as: "mirror/**"`, `as: "mirror/library/**"`)
	gd.waitServes("mirror/library/web:1", web)
	gd.waitServes("mirror/web:1", web)
	for _, w := range g.takeWrites() {
		if strings.Contains(w, "/library/web/blobs/") && !strings.HasPrefix(w, "POST") {
			t.Errorf("a blob was sent again: %s", w)
		}
	}
	_, err := gd.registry.Resolve(t.Context(), "mirror/fanout/marker", registry.MarkerTag(gd.name))
	must(t, err)
}
