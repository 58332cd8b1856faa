package agent

import (
	"fmt"
	"io"
	"log"
	"math"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	memory "github.com/google/go-containerregistry/pkg/registry"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// counting is a registry behind a proxy that counts requests, except pings and requests for the marker.
type counting struct {
	url, direct string

	mu    sync.Mutex
	kinds map[string]int // "METHOD kind"
	read  int            // downloaded manifests
	asked map[string]int // requests for referrers, by digest
}

// embeddedRegistry starts a registry as fanoutd does. It has no referrers API.
func embeddedRegistry(t testing.TB) string {
	e, err := registry.NewEmbedded(registry.EmbeddedConfig{Dir: t.TempDir(), Listen: freeAddr(t), Env: testEnv(t)})
	must(t, err)
	run(t, e)
	return e.URL()
}

// apiRegistry starts a registry with the referrers API.
func apiRegistry(t testing.TB) string {
	return serveHTTP(t, memory.New(memory.WithReferrersSupport(true), memory.Logger(log.New(io.Discard, "", 0))))
}

func newCounting(t testing.TB, direct string) *counting {
	c := &counting{direct: direct}
	c.reset()
	proxy := proxyTo(t, direct)
	proxy.ModifyResponse = func(r *http.Response) error { c.count(r); return nil }
	c.url = serveHTTP(t, proxy)
	return c
}

func (c *counting) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.kinds, c.asked, c.read = map[string]int{}, map[string]int{}, 0
}

func (c *counting) count(r *http.Response) {
	path := r.Request.URL.Path
	if path == "/v2/" || strings.Contains(path, registry.MarkerRepository) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	kind := "other"
	for _, k := range []string{"manifests", "blobs", "tags", "referrers", "_catalog"} {
		if strings.Contains(path, "/"+k) {
			kind = k
		}
	}
	c.kinds[r.Request.Method+" "+kind]++
	if kind == "manifests" && r.Request.Method == http.MethodGet && r.StatusCode == http.StatusOK {
		c.read++
	}
	if kind == "referrers" {
		c.asked[path[strings.LastIndexByte(path, '/')+1:]]++
	}
}

func (c *counting) of(kind string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.kinds[kind]
}

func indexOf(fields string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,%s}`, registry.MediaTypeOCIIndex, fields)
}

// put pushes an empty index, which needs no blobs, and returns its digest.
func (c *counting) put(t testing.TB, repo, reference, fields string) string {
	t.Helper()
	tick(t)
	content := indexOf(fields)
	digest := registry.DigestOf([]byte(content))
	if reference == "" {
		reference = digest
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPut,
		c.direct+"/v2/"+repo+"/manifests/"+reference, strings.NewReader(content))
	must(t, err)
	req.Header.Set("Content-Type", registry.MediaTypeOCIIndex)
	resp, err := httpClient(t).Do(req)
	must(t, err)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		body, _ := io.ReadAll(resp.Body)
		t.Fatalf("%s: %s", resp.Status, body)
	}
	return digest
}

// fill pushes refs, tagsPer in each repository, and returns their digests.
func (c *counting) fill(t testing.TB, refs, tagsPer int) map[catalog.Ref]string {
	out := map[catalog.Ref]string{}
	for i := range refs {
		ref := catalog.Ref{Repository: fmt.Sprintf("app/r%d", i/tagsPer), Tag: fmt.Sprintf("v%d", i%tagsPer)}
		out[ref] = c.put(t, ref.Repository, ref.Tag, fmt.Sprintf(`"manifests":[],"annotations":{"n":"%d"}`, i))
	}
	return out
}

// startHeadquarters starts an agent that publishes everything in the registry.
func startHeadquarters(t testing.TB, c *counting) *Agent {
	return startSweeping(t, fmt.Sprintf("{type: oci, url: %q}", c.url), "publish")
}

// startSweeping starts an agent of headquarters for a registry. existing is publish.existing.
func startSweeping(t testing.TB, registry, existing string) *Agent {
	t.Helper()
	s := layAtHome(t, spec{name: "hq-a", group: "hq",
		extra: fmt.Sprintf("registry: %s\npublish: {existing: %s}\nsweep: {interval: 24h}\n", registry, existing)})
	s.prepare = func(a *Agent) {
		a.sweeper.Spread = time.Microsecond            // another test covers the pace of sweeps
		a.sweeper.Changes.RereadEvery = math.MaxUint32 // and another one what is read once a day
	}
	s.start()
	return s.agent
}

func storedStates(t testing.TB, a *Agent) map[string]store.RefState {
	t.Helper()
	out := map[string]store.RefState{}
	if err := a.Store.RefStates(func(ref string, st store.RefState) bool { out[ref] = st; return true }); err != nil {
		t.Fatal(err)
	}
	return out
}

// waitIdle waits until all refs are published, the first sweep has ended, and the queue is empty.
func waitIdle(t testing.TB, a *Agent, refs int) {
	t.Helper()
	<-a.Checks.FirstSweep()
	until(t, "all refs are published", func() bool {
		return a.Node.Catalog().Len() == refs && len(storedStates(t, a)) == refs && a.queue.Idle()
	})
	// Its own records cause more work.
	seen := a.Node.Catalog().Position().GetRevision()
	until(t, "all records are processed", func() bool { _, revision := a.refs.AllPending(); return revision == seen && a.queue.Idle() })
}

func (c *counting) sweep(t testing.TB, a *Agent, urgent bool) {
	t.Helper()
	c.reset()
	must(t, a.sweeper.Sweep(t.Context(), urgent))
	until(t, "the sweep's work is done", a.queue.Idle)
}

// unchanged sweeps, and fails if that costs more than one list for each repository and one HEAD for each
// tag and for each of a number of indexes.
func (c *counting) unchanged(t testing.TB, a *Agent, refs, repos, indexes int) {
	t.Helper()
	before := storedStates(t, a)
	c.sweep(t, a, false)
	want := map[string]int{"HEAD manifests": refs + indexes, "GET tags": repos, "GET _catalog": 1}
	for kind, n := range c.kinds {
		if n != want[kind] {
			t.Errorf("a sweep of %d unchanged refs: %d times %s, want %d", refs, n, kind, want[kind])
		}
	}
	for ref, st := range storedStates(t, a) {
		if !reflect.DeepEqual(st, before[ref]) {
			t.Errorf("%s: its state was written again", ref)
		}
	}
}

func (c *counting) sign(t testing.TB, repo, subject string, n int) (entry string) {
	fields := fmt.Sprintf(`"manifests":[],"subject":{"mediaType":%q,"digest":%q,"size":1},"annotations":{"sig":"%d"}`, registry.MediaTypeOCIIndex, subject, n)
	digest := c.put(t, repo, "", fields)
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, registry.MediaTypeOCIIndex, digest, len(indexOf(fields)))
}

// TestSweepOfWhatIsUnchangedReadsNoManifest: a sweep without changes lists each repository once, sends one
// HEAD for each tag, and writes no state. It finds changes without a notification, and reads them once.
func TestSweepOfWhatIsUnchangedReadsNoManifest(t *testing.T) {
	inWorld(t, testSweepOfWhatIsUnchangedReadsNoManifest)
}

func testSweepOfWhatIsUnchangedReadsNoManifest(t *testing.T) {
	const refs, tagsPer = 60, 20
	c := newCounting(t, embeddedRegistry(t))
	images := c.fill(t, refs, tagsPer)
	a := startHeadquarters(t, c)
	waitIdle(t, a, refs)
	c.unchanged(t, a, refs, refs/tagsPer, 0)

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
	c.unchanged(t, a, refs, refs/tagsPer, 1)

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
	c := newCounting(t, apiRegistry(t))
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
	c := newCounting(b, embeddedRegistry(b))
	c.fill(b, refs, tagsPer)
	a := startHeadquarters(b, c)
	waitIdle(b, a, refs)
	for b.Loop() {
		c.unchanged(b, a, refs, refs/tagsPer, 0)
	}
	total := 0
	for _, n := range c.kinds {
		total += n
	}
	b.ReportMetric(float64(total)/refs, "questions/ref")
	b.ReportMetric(float64(c.read), "manifests/op")
}
