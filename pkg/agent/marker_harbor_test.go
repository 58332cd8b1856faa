package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestMarker_InHarbor: pushes add no rows for the marker to the audit log. A backup from just before a push is still
// recognized, and a garbage collection is not taken for one.
func TestMarker_InHarbor(t *testing.T) { inWorld(t, testMarkerInHarbor) }

func testMarkerInHarbor(t *testing.T) {
	s := sweepHarbor(t, 1, 1, harbortest.Knobs{ArtifactRight: true}, "publish")
	time.Sleep(time.Minute)
	_, loose := s.markerWrites()
	const pushes = 10
	for n := range pushes {
		s.pushReported(t, "v0", 1+n)
	}
	rows, steps := s.markerWrites()
	if len(rows) != 0 || len(steps) != pushes {
		t.Fatalf("%d pushes: %d steps, and the rows %q", pushes, len(steps), rows)
	}

	first := s.Tag(registry.MarkerRepository, registry.MarkerTag("hq-a"))
	for _, blob := range append(loose, steps...) {
		if content, _ := s.Content(registry.MarkerRepository, blob); strings.HasPrefix(string(content), "fanout marker") {
			s.RemoveBlob(registry.MarkerRepository, blob)
		}
	}
	time.Sleep(time.Minute)
	_, left := s.Content(registry.MarkerRepository, first)
	if rows, _ := s.markerWrites(); len(rows) != 2 || left || s.agent.history.LastLoss().Losses != 0 {
		t.Fatalf("after a collection: rows %q; the old marker is left: %t; %+v", rows, left, s.agent.history.LastLoss())
	}

	backup := s.Tag("team0/app0", "v0")
	newest := s.pushReported(t, "v0", 1000)
	_, steps = s.markerWrites()
	for _, blob := range steps {
		s.RemoveBlob(registry.MarkerRepository, blob)
	}
	s.SetTag("team0/app0", "v0", backup)
	if _, err := s.agent.history.CheckMarker(t.Context()); err != nil { // the agent then sweeps by itself
		t.Fatal(err)
	}
	until(t, "the newest image is put back", func() bool { return s.Tag("team0/app0", "v0") == newest })
	if losses := s.agent.history.LastLoss().Losses; losses != 1 || s.published("team0/app0", "v0") != newest {
		t.Errorf("after a restore: %d losses, and the catalog has %s", losses, s.published("team0/app0", "v0"))
	}
	time.Sleep(time.Minute)
	if events, _, _ := s.agent.Events.Since(0); strings.Count(fmt.Sprint(events), "MarkerCollected") != 1 {
		t.Errorf("want one warning, for the collection that could have hidden a restore: %v", events)
	}
}

// TestMarker_RemovesThePile: the markers that released versions have left are removed one by one, except for those
// that another site of the registry shows, or is about to show.
func TestMarker_RemovesThePile(t *testing.T) {
	t.Parallel()
	for name, upgraded := range map[string]bool{"a new agent": false, "an upgraded agent": true} {
		subtestInWorld(t, name, func(t *testing.T) { testMarkerRemovesThePile(t, upgraded) })
	}
}

func testMarkerRemovesThePile(t *testing.T, upgraded bool) {
	h, g, _ := serveHarbor(t)
	h.SetProject("fanout", harbortest.Project{})
	const pile, other = 30, 12
	digests := map[int]string{}
	for n := 1; n <= pile; n++ {
		mediaType, rest := registry.MediaTypeOCIManifest, `"config":{"mediaType":"application/vnd.oci.empty.v1+json",`+
			`"digest":"sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a","size":2},"layers":[]`
		if n < 5 {
			mediaType, rest = registry.MediaTypeOCIIndex, `"manifests":[]`
		}
		digests[n] = h.PutManifest(registry.MarkerRepository, registry.MarkerTag("hq-a"), mediaType, fmt.Appendf(nil,
			`{"schemaVersion":2,"mediaType":%q,%s,"annotations":{"io.fanout.counter":"%d"}}`, mediaType, rest, n))
	}
	h.SetTag(registry.MarkerRepository, registry.MarkerTag("hq-b"), digests[other])
	left := func() (counters []int) {
		for n := 1; n <= pile; n++ {
			if _, ok := h.Content(registry.MarkerRepository, digests[n]); ok {
				counters = append(counters, n)
			}
		}
		return counters
	}
	s := prepareAtHome(t, spec{name: "hq-a", group: "hq", extra: "registry: " + g.config + "\n", prepare: func(a *Agent) {
		if upgraded {
			must(t, a.Store.WriteValue(history.MarkerKey, history.MarkerCounters{Confirmed: pile, Intended: pile}))
		}
	}})
	s.start()
	a := s.agent
	time.Sleep(10 * time.Second)
	if got := left(); len(got) < pile-11 {
		t.Errorf("after ten seconds only %v are left", got)
	}
	time.Sleep(time.Minute)
	if got := fmt.Sprint(left()); got != fmt.Sprint([]int{other, other + 1}) || a.history.LastLoss().Losses != 0 {
		t.Errorf("%s are left; %+v", got, a.history.LastLoss())
	}
}

// TestRecent_TagAddedThroughHarborsAPI: such a tag has no webhook, and is published long before the next sweep. While
// nothing changes, each look is one request.
func TestRecent_TagAddedThroughHarborsAPI(t *testing.T) {
	inWorld(t, testRecentTagAddedThroughHarborsAPI)
}

func testRecentTagAddedThroughHarborsAPI(t *testing.T) {
	s := sweepHarbor(t, 4, 2, harbortest.Knobs{ArtifactRight: true}, "publish")
	time.Sleep(time.Minute)
	s.Requests()
	time.Sleep(time.Minute)
	var asked []string
	for _, r := range s.Requests() {
		if strings.Contains(r.Path, "/repositories") || strings.Contains(r.Path, "team") {
			asked = append(asked, r.String())
		}
	}
	if len(asked) != 4 {
		t.Errorf("requests of a quiet minute: %q", asked)
	}
	for _, from := range []string{"v0", "v1"} { // the API adds the tag, and then moves it
		want := s.Tag("team1/app1", from)
		s.SetTag("team1/app1", "stable", want)
		time.Sleep(16 * time.Second)
		if got := s.published("team1/app1", "stable"); got != want {
			t.Errorf("the tag for %s: the catalog has %q", from, got)
		}
	}
}
