package integration

import (
	"fmt"
	"os"
	"testing"
)

// TestHeldContentThatIsLost: a registry loses unpublished content that could still be restored by undoing the
// deletion: its blobs, its manifest and the tag that holds it. verify reports that, and --repair fetches the
// content from a site that has it. The scrub does the same automatically. Undoing the deletion then transfers
// nothing.
func TestHeldContentThatIsLost(t *testing.T) {
	t.Parallel()
	const often = "sweep: {interval: 2s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", extra: often, counted: true}, spec{name: "gd-a", group: "hq/gd", extra: often},
		spec{name: "gz-a", group: "hq/gz", extra: often + "scrub: {interval: 2s}\n"})
	hq, gd, gz := sites["hq-a"], sites["gd-a"], sites["gz-a"]
	img := image(t, 50<<10, 2)
	digest := push(t, hq, "app/web:1", img)
	hq.waitDeliveredEverywhere("app/web:1", digest)
	m, err := img.Manifest()
	if err != nil {
		t.Fatal(err)
	}
	layer := m.Layers[0].Digest.String()
	var deleted struct{ Digest string }
	hq.ctlJSON(&deleted, "unpublish", "app/web:1")
	for _, s := range sites {
		eventually(t, "the deletion arrives at "+s.name, func() error { return checkGone(t, s, "app/web:1") })
	}
	gd.requireDifferences("gd-a", []string{"--deep"})
	loseHold := func(s *site) {
		t.Helper()
		if err := os.RemoveAll(holdDirs(t, s, "app/web")[0]); err != nil {
			t.Fatal(err)
		}
	}
	held := func(s *site) error {
		if got := holdDirs(t, s, "app/web"); len(got) != 1 {
			return fmt.Errorf("%s holds %v", s.name, got)
		}
		return nil
	}

	// This province does not scrub now: verify finds the damage, and fixes it with --repair.
	gd.removeContent(layer)
	gd.requireDifferences("gd-a", nil, "app/web:1 missing-blob "+layer)
	if v, code := gd.verify("gd-a", "gd-a", "--repair"); code != 0 || v.Repaired != 1 {
		t.Errorf("repairing: exit %d, %+v", code, v)
	}
	if err := gd.checkStored(layer); err != nil {
		t.Error(err)
	}
	loseHold(gd)
	gd.removeContent(digest)
	gd.requireDifferences("gd-a", nil, "app/web:1 missing-manifest "+digest, "app/web:1 missing-tag "+digest)
	if v, code := gd.verify("gd-a", "gd-a", "--repair"); code != 0 || v.Repaired != 1 {
		t.Errorf("repairing: exit %d, %+v", code, v)
	}
	if err := held(gd); err != nil {
		t.Error(err)
	}

	// This one scrubs.
	for _, what := range []string{layer, m.Config.Digest.String(), digest} {
		gz.removeContent(what)
		eventually(t, "the scrub repairs "+what, func() error { return gz.checkStored(what) })
	}
	loseHold(gz)
	eventually(t, "the scrub puts the hold again", func() error { return held(gz) })
	eventually(t, "it reports that", func() error {
		out, _ := gz.getDocument(nil, "events")
		return checkContains(string(out), "Scrubbed", "missing-blob of "+layer, "so that its deletion can be undone")
	})

	before := hq.link.down.Load()
	hq.ctlJSON(&deleted, "undo", "app/web:1")
	for _, s := range sites {
		waitServes(t, s, "app/web:1", digest)
	}
	if crossed := hq.link.down.Load() - before; crossed > 40<<10 {
		t.Errorf("%d bytes crossed for an undo", crossed)
	}
}

// TestLostLoserOfAConflict_Long: the only site with the push that lost a conflict loses its content. verify
// reports that, and an event says that no other site has it.
func TestLostLoserOfAConflict_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const often = "sweep: {interval: 2s}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: often}, spec{name: "hq-b", group: "hq", registry: true, extra: often},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"},
	)
	a, b := sites["hq-a"], sites["hq-b"]
	b.registryDir = b.own.Dir
	a.waitDeliveredEverywhere("app/web:1", push(t, a, "app/web:1", image(t, 1<<14, 1)))
	b.kill()
	winner := push(t, a, "app/web:1", image(t, 1<<14, 1))
	img := image(t, 1<<14, 1)
	push(t, b, "app/web:1", img)
	eventually(t, "the winner is published", func() error {
		out, _ := a.getDocument(nil, "images", "repository", "app/web")
		return checkContains(string(out), winner)
	})
	b.start()
	waitServes(t, b, "app/web:1", winner)
	eventually(t, "the conflict is listed", func() error {
		var doc conflictDoc
		if a.ctlJSON(&doc, "conflicts"); len(doc.Conflicts) != 1 {
			return fmt.Errorf("%+v", doc)
		}
		return nil
	})
	b.waitReady()
	b.requireDifferences("hq-b", nil)

	m, err := img.Manifest()
	if err != nil {
		t.Fatal(err)
	}
	layer := m.Layers[0].Digest.String()
	bytes, err := os.ReadFile(b.dataFile(layer))
	if err != nil {
		t.Fatal(err)
	}
	b.removeContent(layer)
	b.requireDifferences("hq-b", []string{"--repair"}, "app/web:1 missing-blob "+layer)
	eventually(t, "it is told", func() error {
		out, _ := b.getDocument(nil, "events")
		return checkContains(string(out), `"Lost"`, "no other site has it")
	})
	if err := os.WriteFile(b.dataFile(layer), bytes, 0o600); err != nil {
		t.Fatal(err)
	}
	b.requireDifferences("hq-b", []string{"--repair"})
	eventually(t, "nothing else is wrong there", func() error {
		for _, w := range a.where("app/web:1") {
			if w.State != "delivered" && w.Site != "hq-w" {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}
