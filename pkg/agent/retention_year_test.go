package agent

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	bolt "go.etcd.io/bbolt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// A year of heartbeats costs too much, even in virtual time. So a round, which stands for a day, lasts a minute. Holds
// last seven rounds, and there are six sweeps in each.
const (
	round = time.Minute
	// cycle is the number of rounds after which releases and rollbacks repeat.
	cycle = 8
	// settled is the number of rounds after which nothing may grow: an image is retained, released, held and forgotten.
	settled = 5 * cycle
)

var yearRounds = flag.Int("year.rounds", 365, "rounds of TestYearOfRetention_Long")

// tier is a site with a Harbor that cleans up every night.
type tier struct {
	*site
	retains   int  // the most recently pushed images of each repository
	keepsPins bool // a second rule retains pins, and the first one does not count them

	mu     sync.Mutex
	pushed map[string]int // the place of each tag in the order of pushes
	sizes  map[string][]int
}

func newTier(s *site, retains int, keepsPins bool) *tier {
	ti := &tier{site: s, retains: retains, keepsPins: keepsPins, pushed: map[string]int{}, sizes: map[string][]int{}}
	pushes := 0
	s.faulty.OnMove(func(ref, _ string) {
		ti.mu.Lock()
		defer ti.mu.Unlock()
		pushes++
		ti.pushed[ref] = pushes
	})
	return ti
}

// cleanUp applies the retention rule to repositories, and collects garbage. Like Harbor it dates an image by its newest
// tag. No webhook is sent. It returns how much the registry has left.
func (ti *tier) cleanUp(repos ...string) int {
	ti.mu.Lock()
	pushed := maps.Clone(ti.pushed)
	ti.mu.Unlock()
	for _, repo := range repos {
		dates, pins := map[string]int{}, map[string]bool{}
		tags := ti.faulty.Tags()
		for ref, digest := range tags {
			switch tag, ok := strings.CutPrefix(ref, repo+":"); {
			case ok && ti.keepsPins && catalog.PinnedDigest(tag) != "":
				pins[digest] = true
			case ok:
				dates[digest] = max(dates[digest], pushed[ref])
			}
		}
		newest := slices.SortedFunc(maps.Keys(dates), func(a, b string) int { return dates[b] - dates[a] })
		for ref, digest := range tags {
			if tag, ok := strings.CutPrefix(ref, repo+":"); ok && !pins[digest] && slices.Index(newest, digest) >= ti.retains {
				ti.faulty.SetTag(repo, tag, "")
			}
		}
	}
	return ti.faulty.CollectGarbage()
}

// has checks that a tag shows an image now, and that all of the image is there.
func (ti *tier) has(when, ref, digest string) {
	ti.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	if got := ti.faulty.Tag(repo, tag); got != digest {
		ti.t.Fatalf("%s: %s shows %q under %s, want %s; it has %v", when, ti.name, got, ref, digest, ti.faulty.Tags())
	}
	ti.requireIntact(repo, digest)
}

// measure notes the sizes of the registry, of the catalog, and of each part of the store.
func (ti *tier) measure(inRegistry int) {
	sizes := map[string]int{"registry: content": inRegistry, "registry: tags": len(ti.faulty.Tags()), "catalog": 0}
	images, err := ti.admin.Images(ti.t.Context(), &adminv1.ImagesRequest{All: true})
	for err == nil {
		if _, err = images.Recv(); err == nil {
			sizes["catalog"]++
		}
	}
	if !errors.Is(err, io.EOF) {
		ti.t.Fatal(err)
	}
	for _, name := range []string{"meta.db", "cache.db"} {
		synctest.Wait() // nothing writes to it
		content, err := os.ReadFile(filepath.Join(ti.dir, "data", "store", name))
		copied := filepath.Join(ti.dir, name) // the agent has locked the original
		must(ti.t, errors.Join(err, os.WriteFile(copied, content, 0o600)))
		db, err := bolt.Open(copied, 0o600, &bolt.Options{ReadOnly: true})
		must(ti.t, err)
		must(ti.t, errors.Join(db.View(func(tx *bolt.Tx) error {
			return tx.ForEach(func(bucket []byte, b *bolt.Bucket) error {
				sizes["store: "+string(bucket)] = b.Stats().KeyN
				return nil
			})
		}), db.Close()))
	}
	for what, n := range sizes {
		ti.sizes[what] = append(ti.sizes[what], n)
	}
}

// TestYearOfRetention_Long: there is a build every day, a release every fourth day, and every other release is rolled back a
// day later. The first build is pinned. Each night all three tiers apply a retention rule and collect garbage. The newest
// build, the live release and the pin are always there, nobody repairs or approves anything, and nothing keeps growing.
func TestYearOfRetention_Long(t *testing.T) {
	rounds := *yearRounds
	if testing.Short() {
		rounds = 6
	}
	inWorld(t, func(t *testing.T) { testYearOfRetention(t, rounds) })
}

func testYearOfRetention(t *testing.T, rounds int) {
	all := fmt.Sprintf("sweep: {interval: %s}\nholds: {duration: %s, staged: private}\n", round/6, 7*round)
	below := all + "drift: {deleted: accept}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true, extra: all},
		spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, webhooks: true, extra: below},
		spec{name: "sz-a", group: "hq/gd/sz", fake: true, harbor: true, webhooks: true, extra: below})
	hq := newTier(sites["hq-a"], 3, true)
	tiers := []*tier{hq, newTier(sites["gd-a"], 5, true), newTier(sites["sz-a"], 2, false)}
	t.Cleanup(func() {
		for _, ti := range tiers {
			if t.Failed() {
				t.Logf("%s has %v; its log of the last round:\n%s", ti.name, ti.faulty.Tags(), ti.log.String())
			}
		}
	})
	hq.faulty.SetProject("app", harbortest.Project{})
	hq.faulty.SetProject("prod", harbortest.Project{})
	hq.setStagedPolicy()

	type release struct{ ref, digest string }
	var pin, live, before release
	var rollout startedRollout
	for day := range rounds {
		began := time.Now()
		img := image(100, 1)
		build := release{fmt.Sprint("app/web:1.", day), img.Manifest.Digest}
		candidate := release{fmt.Sprint("prod/web:1.", day), img.Manifest.Digest}
		for _, ref := range []string{build.ref, "app/web:latest", candidate.ref} {
			hq.push(ref, img)
		}
		hq.waitDeliveredEverywhere(build.ref, build.digest)
		hq.waitDeliveredEverywhere("app/web:latest", build.digest)
		if day == 0 {
			stream, err := hq.admin.Publish(t.Context(), &adminv1.PublishRequest{Ref: "app/web@" + build.digest, Wait: true})
			for err == nil {
				_, err = stream.Recv()
			}
			if !errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
			pin = release{catalog.PinRef("app/web", build.digest).String(), build.digest}
		}
		switch day % cycle {
		case 0, cycle / 2:
			rollout = hq.promote(candidate.ref, "", `{name: city, groups: [hq/gd/sz]}`, `{name: rest, groups: ["**"]}`)
			rollout.waitPhase("succeeded", 2)
			before, live = live, candidate
		case cycle/2 + 1:
			rollout.steer("rollback")
			rollout.waitPhase("rolled-back", 2)
			live = before
		}

		check := func(when string, ti *tier, pinned bool) {
			t.Helper()
			when = fmt.Sprintf("round %d, %s", day, when)
			ti.has(when, build.ref, build.digest)
			ti.has(when, "app/web:latest", build.digest)
			if pinned {
				ti.has(when, pin.ref, pin.digest)
			}
			if ti != hq {
				ti.has(when, live.ref, live.digest)
			}
		}
		time.Sleep(time.Until(began.Add(round / 3)))
		for _, ti := range tiers {
			ti.cleanUp("app/web", "prod/web")
			check("after the clean-up", ti, ti.keepsPins)
		}
		time.Sleep(max(round/2, time.Until(began.Add(round))))
		for _, ti := range tiers {
			check("at its end", ti, true)
			hq.waitSiteState(ti.name, "synced")
			ti.measure(ti.faulty.CollectGarbage())
			ti.log.reset()
		}
		// The rule of headquarters deletes the tag of a live release. The image must stay, for sites that are new or wiped.
		if hq.faulty.Tag("prod/web", strings.TrimPrefix(live.ref, "prod/web:")) == "" {
			hq.requireIntact(registry.HeldRepository, live.digest)
		}
		if took := time.Since(began); took > round+round/2 {
			t.Fatalf("round %d took %s", day, took)
		}
	}
	if rounds < settled+2*cycle {
		return
	}
	for _, ti := range tiers {
		for _, what := range slices.Sorted(maps.Keys(ti.sizes)) {
			sizes := ti.sizes[what]
			early, late := slices.Max(sizes[:settled+cycle]), slices.Max(sizes[len(sizes)-cycle:])
			t.Logf("%s, %s: at most %d in the first rounds, and %d in the last", ti.name, what, early, late)
			switch what {
			case "store: checkpoints": // of interrupted transfers: they go when the spool needs their space
				continue
			case "store: values": // a rare task writes its key when it first runs
				early += 2
			}
			if late > early {
				t.Errorf("%s, %s keeps growing: %v", ti.name, what, sizes)
			}
		}
	}
}
