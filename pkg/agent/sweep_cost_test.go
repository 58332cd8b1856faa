package agent

import (
	"io"
	"log"
	"testing"

	memory "github.com/google/go-containerregistry/pkg/registry"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// apiRegistry starts a registry with the referrers API.
func apiRegistry(t testing.TB) string {
	return serveHTTP(t, memory.New(memory.WithReferrersSupport(true), memory.Logger(log.New(io.Discard, "", 0))))
}

// TestSweepOfWhatIsUnchangedReadsNoManifest: a sweep without changes lists each repository once, sends one
// HEAD for each tag, and writes no state. It finds changes without a notification, and reads them once.
func TestSweepOfWhatIsUnchangedReadsNoManifest(t *testing.T) {
	inWorld(t, testSweepOfWhatIsUnchangedReadsNoManifest)
}

func testSweepOfWhatIsUnchangedReadsNoManifest(t *testing.T) {
	const refs, tagsPer = 60, 20
	c := newCountingRegistry(t, embeddedRegistry(t))
	images := c.fill(t, refs, tagsPer)
	a := startHeadquarters(t, c)
	waitIdle(t, a, refs)
	c.requireCheapSweep(t, a, refs, refs/tagsPer, 0)

	ref := catalog.Ref{Repository: "app/r1", Tag: "v7"}
	referrers := func() int { rec, _ := a.Node.Catalog().Get(ref); return len(rec.GetReferrers()) }
	entry := c.sign(t, ref.Repository, images[ref], 1)
	c.put(t, ref.Repository, registry.FallbackTag(images[ref]), `"manifests":[`+entry+`]`)
	c.sweep(t, a, false)
	if n := referrers(); n != 1 {
		t.Errorf("%d referrers were published after a sweep over a new fallback tag", n)
	}
	if c.read == 0 {
		t.Error("no manifest was read after a change")
	}
	c.sweep(t, a, false) // the record has changed, so the ref is checked once more
	c.requireCheapSweep(t, a, refs, refs/tagsPer, 1)

	c.put(t, ref.Repository, registry.FallbackTag(images[ref]),
		`"manifests":[`+entry+`,`+c.sign(t, ref.Repository, images[ref], 2)+`]`)
	c.sweep(t, a, false)
	if n := referrers(); n != 2 {
		t.Errorf("%d referrers were published after a sweep over a fallback tag that changed", n)
	}

	moved := catalog.Ref{Repository: "app/r2", Tag: "v3"}
	digest := c.put(t, moved.Repository, moved.Tag, `"manifests":[],"annotations":{"n":"moved"}`)
	c.sweep(t, a, false)
	if rec, _ := a.Node.Catalog().Get(moved); rec.GetTarget().GetDigest() != digest {
		t.Errorf("%s shows %s after a sweep over its new target %s", moved, rec.GetTarget().GetDigest(), digest)
	}
}

// TestSweepAsksEachSubjectOnceInManySweeps: only a request to the referrers API shows that an image has new
// referrers. So each sweep asks for some refs, and an urgent one for all. Apart from that, a sweep sends
// one HEAD for each ref, and reads no manifest.
func TestSweepAsksEachSubjectOnceInManySweeps(t *testing.T) {
	inWorld(t, testSweepAsksEachSubjectOnceInManySweeps)
}

func testSweepAsksEachSubjectOnceInManySweeps(t *testing.T) {
	const refs, tagsPer = 200, 40
	c := newCountingRegistry(t, apiRegistry(t))
	images := c.fill(t, refs, tagsPer)
	a := startHeadquarters(t, c)
	waitIdle(t, a, refs)
	c.sweep(t, a, false)
	asked := map[string]int{}
	for n := range sweep.ReferrersEvery {
		c.sweep(t, a, false)
		if c.read > 0 {
			t.Errorf("sweep %d read %d manifests", n, c.read)
		}
		if heads, lists := c.of("HEAD manifests"), c.of("GET tags"); heads != refs || lists != refs/tagsPer {
			t.Errorf("sweep %d asked for %d manifests and %d lists of tags, want one for each of %d refs and %d repositories", n, heads, lists, refs, refs/tagsPer)
		}
		if got := c.of("GET referrers"); got > refs/3 {
			t.Errorf("sweep %d asked %d times for referrers of %d subjects", n, got, refs)
		}
		for digest := range c.asked {
			asked[digest]++
		}
	}
	probes := 0
	for _, digest := range images {
		if asked[digest] == 0 {
			t.Errorf("%s was never asked for", digest)
		}
		probes += asked[digest] - 1
	}
	if probes > sweep.ReferrersEvery {
		t.Errorf("%d questions besides one for each subject and a probe for each sweep", probes)
	}
	c.sweep(t, a, true)
	for _, digest := range images {
		if c.asked[digest] == 0 {
			t.Errorf("%s was not asked for in an urgent sweep", digest)
		}
	}
}

// BenchmarkSweep10000 counts the requests of a sweep over 10,000 unchanged refs in an embedded registry.
func BenchmarkSweep10000(b *testing.B) {
	const refs, tagsPer = 10_000, 100
	c := newCountingRegistry(b, embeddedRegistry(b))
	c.fill(b, refs, tagsPer)
	a := startHeadquarters(b, c)
	waitIdle(b, a, refs)
	for b.Loop() {
		c.requireCheapSweep(b, a, refs, refs/tagsPer, 0)
	}
	total := 0
	for _, n := range c.kinds {
		total += n
	}
	b.ReportMetric(float64(total)/refs, "questions/ref")
	b.ReportMetric(float64(c.read), "manifests/op")
}
