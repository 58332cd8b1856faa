package agent

import (
	"net/http"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestShortTagList: a tag that a registry serves but does not list is not deleted. On S3, distribution 3.1.0 and 3.1.1
// leave out a tag that begins with another one.
func TestShortTagList(t *testing.T) { inWorld(t, testShortTagList) }

func testShortTagList(t *testing.T) {
	const sweeps = "sweep: {interval: 1s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", fake: true, extra: sweeps + "publish: {deletes: propagate}\n"},
		spec{name: "gd-a", group: "hq/gd", fake: true, extra: sweeps})
	hq, gd := sites["hq-a"], sites["gd-a"]
	gd.waitServes("app/web:1.2", hq.push("app/web:1.2", image(1<<10, 1)))
	gd.waitServes("app/web:2", hq.push("app/web:2", image(2<<10, 1)))
	unlisted := hq.push("app/web:1.20", image(3<<10, 1))
	gd.waitServes("app/web:1.20", unlisted)

	for _, s := range sites {
		s.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodGet, "/v2/app/web/tags/list"),
			Status: http.StatusOK, ContentType: "application/json", Body: `{"name":"app/web","tags":["1.2"]}`})
	}
	// A real deletion shows that the sweeps have acted on the short list.
	must(t, hq.registry.DeleteTag(t.Context(), "app/web", "2"))
	gd.waitGone("app/web:2")
	gd.waitServes("app/later:1", hq.push("app/later:1", image(4<<10, 1)))

	hq.waitServes("app/web:1.20", unlisted)
	gd.waitServes("app/web:1.20", unlisted)
	hq.waitRefStatus("app/web:1.20", "gd-a", inState("delivered"))
}
