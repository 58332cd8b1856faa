package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// markerOf reads the counter with which a site notices that its registry was lost or restored.
func markerOf(t testing.TB, s *site) string {
	t.Helper()
	tags, err := remote.List(repository(t, s, "fanout/marker"))
	if err != nil || len(tags) != 1 {
		return ""
	}
	d, err := remote.Get(reference(t, s, "fanout/marker:"+tags[0]))
	if err != nil {
		return ""
	}
	var m struct{ Annotations map[string]string }
	if json.Unmarshal(d.Manifest, &m) != nil {
		return ""
	}
	return m.Annotations["io.fanout.counter"]
}

// raised waits until a site's marker has changed.
func raised(t testing.TB, s *site, was string) string {
	t.Helper()
	var now string
	eventually(t, s.name+" raises its marker", func() error {
		if now = markerOf(t, s); now == was || now == "" {
			return errors.New("not yet")
		}
		return nil
	})
	return now
}

// TestLostRegistries_Long: headquarters propagates deletions. One of its registries is wiped, and later restored
// from an old backup. Neither is treated as deletions or pushes: the registry is filled again, and no other
// site goes back to older content.
func TestLostRegistries_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const policy = "publish: {deletes: propagate}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", registry: true, extra: policy}, spec{name: "hq-b", group: "hq", registry: true, extra: policy},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n" + policy},
		spec{name: "gd-a", group: "hq/gd"},
	)
	hq := sites["hq-a"]
	digests := map[string]string{}
	for i := range 12 {
		ref := fmt.Sprintf("app/web:%d", i)
		digests[ref] = push(t, hq, ref, image(t, 1<<14, 1))
	}
	old := image(t, 1<<14, 1)
	digests["app/web:moves"] = push(t, hq, "app/web:moves", old)
	digests["app/web:goes"] = push(t, hq, "app/web:goes", image(t, 1<<14, 1))
	for ref, digest := range digests {
		hq.waitDeliveredEverywhere(ref, digest)
	}
	all := func(what string) {
		t.Helper()
		for ref, digest := range digests {
			for _, s := range []string{"hq-a", "hq-b", "gd-a"} {
				waitServes(t, sites[s], ref, digest)
			}
		}
		eventually(t, what+": the deleted tag is nowhere", func() error {
			for _, s := range []string{"hq-a", "hq-b", "gd-a"} {
				if _, ok := digests["app/web:goes"]; !ok {
					if err := checkGone(t, sites[s], "app/web:goes"); err != nil {
						return err
					}
				}
			}
			return nil
		})
	}
	before := raised(t, hq, "")

	// Wiped: the registry is empty when it comes back.
	hq.own.kill()
	if err := os.RemoveAll(hq.own.Dir); err != nil {
		t.Fatal(err)
	}
	hq.own.start()
	all("wiped")
	before = raised(t, hq, before)

	// Restored: the registry comes back with its state from before one tag moved and another was deleted.
	backup := t.TempDir()
	hq.own.kill()
	if err := os.CopyFS(backup, os.DirFS(hq.own.Dir)); err != nil {
		t.Fatal(err)
	}
	hq.own.start()
	order := map[string]int{digests["app/web:moves"]: 0}
	digests["app/web:moves"] = push(t, hq, "app/web:moves", image(t, 1<<14, 1))
	order[digests["app/web:moves"]] = 1
	if err := remote.Delete(reference(t, hq, "app/web:goes")); err != nil {
		t.Fatal(err)
	}
	delete(digests, "app/web:goes")
	all("changed")
	raised(t, hq, before)
	// The registry may stop only after the agent has learned that the marker was stored. Until then, both
	// counters are valid.
	digests["app/web:more"] = push(t, hq, "app/web:more", image(t, 1<<14, 1))
	all("pushed after the marker")
	stop := watchNeverOlder(t, map[string]*site{"hq-b": sites["hq-b"], "gd-a": sites["gd-a"]}, "app/web:moves", order)
	hq.own.kill()
	if err := os.RemoveAll(hq.own.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(hq.own.Dir, os.DirFS(backup)); err != nil {
		t.Fatal(err)
	}
	hq.own.start()
	all("restored")
	stop()
	eventually(t, "it is reported", func() error {
		out, _ := hq.getDocument(nil, "events")
		if n := strings.Count(string(out), "RegistryLost"); n != 2 {
			return fmt.Errorf("%d times", n)
		}
		return nil
	})
	// After that, a push counts as a push again.
	var again ggcr.Image = old
	digests["app/web:moves"] = push(t, hq, "app/web:moves", again)
	all("pushed again")
	// So does a deletion, even if the backup had the same content.
	if err := remote.Delete(reference(t, hq, "app/web:3")); err != nil {
		t.Fatal(err)
	}
	delete(digests, "app/web:3")
	eventually(t, "the deletion arrives", func() error {
		for _, s := range []string{"hq-a", "hq-b", "gd-a"} {
			if err := checkGone(t, sites[s], "app/web:3"); err != nil {
				return err
			}
		}
		return nil
	})
	all("deleted again")
}

// TestLostMemoryReadsThePastFirst_Long: a member without its data first replays the group's history. A tag that
// was deleted in the past and exists again is not deleted meanwhile.
func TestLostMemoryReadsThePastFirst_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq", registry: true})
	a, c := sites["hq-a"], sites["hq-c"]
	const ref = "app/web:1"
	digest := push(t, a, ref, image(t, 1<<10, 1))
	a.waitDeliveredEverywhere(ref, digest)
	a.mustCtl("unpublish", ref)
	eventually(t, "the deletion arrives", func() error { return checkGone(t, c, ref) })
	many, last := pushManyTags(t, a, "app/many", 150)
	a.waitDeliveredEverywhere(last, many)
	a.mustCtl("undo", ref)
	a.waitDeliveredEverywhere(ref, digest)
	destroyGroup("", c)
	waitVoters(t, a, "hq-a", "hq-b", "hq-c")
	a.waitDeliveredEverywhere(last, many)
	a.waitDeliveredEverywhere(ref, digest)
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := strings.Count(c.log.String(), `"action":"remove"`); n != 1 {
		t.Errorf("the tag was removed %d times; it was deleted once", n)
	}
}
