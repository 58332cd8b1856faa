// This file has registries beside an agent: fake Harbors, and proxies that count or refuse requests.

package agent

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/registryfixture"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// gate is a proxy in front of a registry. It records writes, and refuses requests as a test demands.
type gate struct {
	url string

	config string // configuration of the registry; empty: type oci at url

	mu      sync.Mutex
	refuse  func(*http.Request) bool
	again   string   // Retry-After of refused requests; empty: none
	cannot  bool     // refused requests are unsupported
	lost    bool     // refused requests ask for lost content
	written []string // "METHOD path" of accepted writes
}

func newGate(t *testing.T, direct string) *gate {
	g := &gate{}
	proxy := proxyTo(t, direct)
	g.url = serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		g.mu.Lock()
		refuse, again, cannot, lost := g.refuse, g.again, g.cannot, g.lost
		g.mu.Unlock()
		refused := refuse != nil && refuse(r) // it may block: a registry that hangs
		g.mu.Lock()
		if r.Method != http.MethodGet && r.Method != http.MethodHead && !refused {
			g.written = append(g.written, r.Method+" "+r.URL.Path)
		}
		g.mu.Unlock()
		if refused {
			if again != "" {
				w.Header().Set("Retry-After", again)
			}
			if lost {
				http.Error(w, `{"errors":[{"code":"BLOB_UNKNOWN","message":"blob unknown to registry"}]}`, http.StatusNotFound)
				return
			}
			if cannot {
				http.Error(w, `{"errors":[{"code":"UNSUPPORTED","message":"the operation is unsupported"}]}`, http.StatusMethodNotAllowed)
				return
			}
			http.Error(w, `{"errors":[{"code":"DENIED","message":"quota"}]}`, http.StatusForbidden)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	return g
}

func (g *gate) refuseRequests(f func(*http.Request) bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refuse = f
}

// blockRequests makes the matching requests wait until release is called, or the test ends.
func (g *gate) blockRequests(t testing.TB, match func(*http.Request) bool) (release func()) {
	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	g.refuseRequests(func(r *http.Request) bool {
		if match(r) {
			<-released
		}
		return false
	})
	return release
}

// takeWrites returns the writes since the last call, except those of the marker.
func (g *gate) takeWrites() (out []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, w := range g.written {
		if !strings.Contains(w, registry.MarkerRepository) {
			out = append(out, w)
		}
	}
	g.written = nil
	return out
}

// switchable serves one registry after another at one address.
type switchable struct {
	url   string
	serve atomic.Pointer[httputil.ReverseProxy]
}

func newSwitchable(t testing.TB, first *countingRegistry) *switchable {
	s := &switchable{}
	s.use(t, first)
	s.url = serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serve.Load().ServeHTTP(w, r) }))
	return s
}

func (s *switchable) use(t testing.TB, c *countingRegistry) { s.serve.Store(proxyTo(t, c.direct)) }

// harborTree is headquarters and a province whose registry is a fake Harbor.
type harborTree struct {
	t      *testing.T
	hq, gd *live
	harbor *harbortest.Harbor
	// passwordFile has the password of the agent.
	passwordFile string
}

func newHarborTree(t *testing.T) *harborTree {
	h, g, password := serveHarbor(t)
	sites := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	return &harborTree{t, sites["hq"], sites["hq/gd"], h, password}
}

// delayed makes a webhook arrive later than its push, also in virtual time.
type delayed struct{ http.RoundTripper }

func (d delayed) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(time.Millisecond)
	return d.RoundTripper.RoundTrip(r)
}

// serveHarbor serves a Harbor for one site.
func serveHarbor(t testing.TB) (h *harbortest.Harbor, g *gate, passwordFile string) {
	h = harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}, HookTransport: delayed{transport(t)}})
	url := serveHTTP(t, h)
	t.Cleanup(h.Close)
	passwordFile = filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(passwordFile, []byte(h.Password()), 0o600))
	return h, &gate{url: url, config: fmt.Sprintf("{type: harbor, url: %q, username: %q, passwordFile: %q}", url, h.Username(), passwordFile)}, passwordFile
}

const heldRef, heldRepo = "prod/web:stable", "prod/web"

// withHarborBelow starts headquarters and a province with a Harbor, and more sites.
func withHarborBelow(t *testing.T, holds string, more ...spec) (hq, gd *site, all map[string]*site) {
	const often = "sweep: {interval: 20s}\n"
	all = start(t, append(more, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true, extra: often + holds})...)
	gd = all["gd-a"]
	gd.kill()
	gd.faulty.RemoveRepositories()
	gd.faulty.Turn(func(k *harbortest.Knobs) { k.Plain, k.DeleteRight = false, true })
	gd.settings = strings.Replace(gd.settings, "type: oci", "type: harbor", 1)
	gd.start()
	until(t, "gd-a knows its sources", func() bool { return len(gd.agent.Node.Roster().Parents) > 0 })
	return all["hq-a"], gd, all
}

// waitHolds waits until the holds of heldRepo in a site's Harbor are those of some digests, all in one place.
func (s *site) waitHolds(place string, digests ...string) {
	s.t.Helper()
	want := map[string]string{}
	for _, d := range digests {
		want[local.HoldRef(place, heldRepo, d).String()] = d
	}
	eventually(s.t, "the holds of "+s.name, func() error {
		got := s.faulty.Tags()
		maps.DeleteFunc(got, func(ref, _ string) bool {
			return !strings.HasPrefix(ref, registry.HeldRepository+":") && !strings.Contains(ref, registry.HoldPrefix)
		})
		if !maps.Equal(got, want) {
			return fmt.Errorf("they are %v, want %v", got, want)
		}
		return nil
	})
}

// collectImage removes an image from heldRepo, as the garbage collection does with one that has no tag.
func (s *site) collectImage(img registrytest.Image) {
	s.faulty.RemoveManifest(heldRepo, img.Manifest.Digest)
	for _, b := range img.Blobs {
		s.faulty.RemoveBlob(heldRepo, registry.DigestOf(b))
	}
}

// requireHoldsCheck checks the state and the words of doctor's check of holds.
func (s *site) requireHoldsCheck(words ...string) {
	s.t.Helper()
	must(s.t, checkContains(s.checkOfHolds(), words...))
}

func (s *site) checkOfHolds() string {
	s.t.Helper()
	answers, err := s.admin.Doctor(s.t.Context(), &adminv1.DoctorRequest{})
	must(s.t, err)
	r, err := answers.Recv()
	must(s.t, err)
	i := slices.IndexFunc(r.GetChecks(), func(c *adminv1.Check) bool { return c.GetName() == "holds" })
	if i < 0 {
		s.t.Fatalf("holds are not checked: %v", r)
	}
	return r.GetChecks()[i].String()
}

const (
	forbids  = "forbids pulling"
	oneWave  = `{name: all, groups: ["**"]}`
	liveRef  = "prod/web:live"
	otherRef = "prod/api:live"
)

// withPullRules starts headquarters and a province with a Harbor, and more sites.
func withPullRules(t *testing.T, more ...spec) (hq, gd *site, all map[string]*site) {
	hq, gd, all = withHarborBelow(t, "holds: {staged: private}\n", more...)
	gd.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	return hq, gd, all
}

// refusePulls makes a site's Harbor refuse pulls of these digests, and of no others.
func (s *site) refusePulls(digests ...string) {
	s.faulty.SetProject("prod", harbortest.Project{Vulnerable: digests, Metadata: map[string]string{"prevent_vul": "true"}})
}

// refusePullsFor makes a site's Harbor refuse the pulls of prod/web:live for a time, as it does during a scan.
// Its API shows no running scan, as if that had just ended.
func (s *site) refusePullsFor(d time.Duration) {
	end := time.Now().Add(d)
	s.faulty.AddFault(harbortest.Fault{Status: http.StatusPreconditionFailed, ContentType: "application/json",
		Body: `{"errors": [{"code": "PROJECTPOLICYVIOLATION", "message": "current image with \"Running\" status of ` +
			`vulnerability scanning cannot be pulled due to configured policy"}]}`,
		Match: func(r *http.Request) bool {
			return r.Method != http.MethodPut && strings.HasPrefix(r.URL.Path, "/v2/prod/web/manifests/") && time.Now().Before(end)
		}})
}

// waitNoHolds waits until a site's fake registry has no private hold.
func (s *site) waitNoHolds() {
	s.t.Helper()
	until(s.t, "the holds have ended", func() bool { return !strings.Contains(fmt.Sprint(s.faulty.Tags()), registry.HeldRepository) })
}

// oneHarbor is a group of three members beside one Harbor. None has registry.shared.
type oneHarbor struct {
	*world.Registry
	members []*site
	all     map[string]*site
}

func newHarbor(t *testing.T, name string) *world.Registry {
	h := networkOf(t).addHostAt(name, "registries").Registry(harbortest.Config{
		Knobs: harbortest.Knobs{ArtifactRight: true, DeleteRight: true},
	})
	h.SetProject("app", harbortest.Project{})
	return h
}

func prepareBesideOneHarbor(t *testing.T, group string, others ...spec) *oneHarbor {
	g := &oneHarbor{Registry: newHarbor(t, "harbor")}
	password := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(password, []byte(g.Password()), 0o600))
	keys := fmt.Sprintf("registry: {type: harbor, url: %q, username: %q, passwordFile: %q}\n", g.URL, g.Username(), password)
	names := []string{"a", "b", "c"}
	for _, name := range names {
		others = append(others, spec{name: name, group: group, extra: keys})
	}
	g.all = prepareSites(t, others...)
	hooks := harbortest.HookPolicy{Enabled: true, EventTypes: []string{"PUSH_ARTIFACT"}}
	for _, name := range names {
		s := g.all[name]
		s.registry = g.Client()
		g.members = append(g.members, s)
		hooks.Targets = append(hooks.Targets, harbortest.HookTarget{Address: "http://" + s.addr(7402) + "/hooks/harbor"})
	}
	g.SetWebhooks("app", hooks)
	return g
}

// uploads counts the blobs that agents have put into the repositories with a prefix.
func (g *oneHarbor) uploads(prefix string) (n int) {
	for _, r := range g.Requests() {
		isUpload := r.Method == http.MethodPut && strings.Contains(r.Path, "/blobs/uploads/")
		if isUpload && strings.HasPrefix(r.Path, "/v2/"+prefix) && r.UserAgent != "docker" {
			n++
		}
	}
	return n
}

// putProxyBefore restarts a member with an address of its own for the Harbor. The result says where that address leads.
func (g *oneHarbor) putProxyBefore(c *site) *atomic.Pointer[world.Registry] {
	t := c.t
	var behind atomic.Pointer[world.Registry]
	behind.Store(g.Registry)
	l, err := c.host.Env().Listen("tcp", c.addr(5000))
	must(t, err)
	proxy := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { behind.Load().ServeHTTP(w, r) })}
	go func() { _ = proxy.Serve(l) }()
	t.Cleanup(func() { _ = proxy.Close() })
	c.restartWith(g.URL, "http://"+c.addr(5000))
	return &behind
}

// sendNotification sends a notification as the distribution registry does.
func sendNotification(t testing.TB, a *Agent, action, repo, tag, digest string) {
	t.Helper()
	body := fmt.Sprintf(`{"events":[{"action":%q,"timestamp":%q,
		"target":{"mediaType":%q,"repository":%q,"tag":%q,"digest":%q}}]}`,
		action, time.Now().UTC().Format(time.RFC3339Nano), registry.MediaTypeOCIIndex, repo, tag, digest)
	resp, err := httpClient(t).Post("http://"+a.Config.HTTP.Listen+"/hooks/distribution", "application/json", bytes.NewReader([]byte(body)))
	must(t, err)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Fatal(resp.Status)
	}
}

func annotatedIndex(n string) string { return fmt.Sprintf(`"manifests":[],"annotations":{"n":%q}`, n) }

func pathHasPrefix(prefix string) func(*http.Request) bool {
	return func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, prefix) }
}

// hangOn makes a site's fake registry hang in reads of a blob, until repair is called.
func (s *site) hangOn(blob []byte) (repair func()) {
	return s.faulty.AddFault(harbortest.Fault{Hang: true, Match: func(r *http.Request) bool {
		return r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, registry.DigestOf(blob))
	}})
}

func putsTag(r *http.Request) bool { return harbortest.On(http.MethodPut, "/app/web/manifests/1")(r) }

// rejectTag makes a site's registry reject the put of a tag.
func (s *site) rejectTag(tag string) {
	s.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPut, "/manifests/"+tag),
		Status: http.StatusBadRequest, Code: "MANIFEST_INVALID", Message: "manifest invalid: unknown media type"})
}

func (s *site) setReadOnly(on bool) { s.faulty.Turn(func(k *harbortest.Knobs) { k.ReadOnly = on }) }

// changingRequests returns the requests of fanout since the last call that change something.
func changingRequests(h *harbortest.Harbor) (out []string) {
	for _, r := range h.Requests() {
		if r.UserAgent == registry.HarborUserAgent && r.Method != http.MethodGet && r.Method != http.MethodHead {
			out = append(out, r.String())
		}
	}
	return out
}

// countingRegistry is a registry behind a proxy that counts requests, except pings and requests for the marker.
type countingRegistry struct {
	url, direct string

	mu    sync.Mutex
	kinds map[string]int // "METHOD kind"
	read  int            // downloaded manifests
	asked map[string]int // requests for referrers, by digest
}

// embeddedRegistry starts a registry that stands for another product, which has no referrers API.
func embeddedRegistry(t testing.TB) string {
	machine := registryfixture.WithoutReferrersAPI(testEnv(t))
	e, err := registry.NewEmbedded(registry.EmbeddedConfig{Dir: t.TempDir(), Listen: freeAddr(t), Env: machine})
	must(t, err)
	run(t, e)
	return e.URL()
}

func newCountingRegistry(t testing.TB, direct string) *countingRegistry {
	c := &countingRegistry{direct: direct}
	c.reset()
	proxy := proxyTo(t, direct)
	proxy.ModifyResponse = func(r *http.Response) error { c.count(r); return nil }
	c.url = serveHTTP(t, proxy)
	return c
}

func (c *countingRegistry) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.kinds, c.asked, c.read = map[string]int{}, map[string]int{}, 0
}

func (c *countingRegistry) count(r *http.Response) {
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

func (c *countingRegistry) of(kind string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.kinds[kind]
}

func indexOf(fields string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,%s}`, registry.MediaTypeOCIIndex, fields)
}

// put pushes an empty index, which needs no blobs, and returns its digest.
func (c *countingRegistry) put(t testing.TB, repo, reference, fields string) string {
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
func (c *countingRegistry) fill(t testing.TB, refs, tagsPer int) map[catalog.Ref]string {
	out := map[catalog.Ref]string{}
	for i := range refs {
		ref := catalog.Ref{Repository: fmt.Sprintf("app/r%d", i/tagsPer), Tag: fmt.Sprintf("v%d", i%tagsPer)}
		out[ref] = c.put(t, ref.Repository, ref.Tag, fmt.Sprintf(`"manifests":[],"annotations":{"n":"%d"}`, i))
	}
	return out
}

// secondSweeper returns a sweeper for the test's goroutine. That of a running agent belongs to the agent's loop.
func (a *Agent) secondSweeper() *sweep.Sweeper { return sweep.New(a.sweeper.Deps) }

func (c *countingRegistry) sweep(t testing.TB, a *Agent, urgent bool) {
	t.Helper()
	c.reset()
	must(t, a.sweeper.Sweep(t.Context(), urgent))
	until(t, "the sweep's work is done", a.queue.Idle)
}

// requireCheapSweep sweeps, and fails if that costs more than one list for each repository and one HEAD for each
// tag and for each of a number of indexes.
func (c *countingRegistry) requireCheapSweep(t testing.TB, a *Agent, refs, repos, indexes int) {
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

func (c *countingRegistry) sign(t testing.TB, repo, subject string, n int) (entry string) {
	fields := fmt.Sprintf(`"manifests":[],"subject":{"mediaType":%q,"digest":%q,"size":1},"annotations":{"sig":"%d"}`, registry.MediaTypeOCIIndex, subject, n)
	digest := c.put(t, repo, "", fields)
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, registry.MediaTypeOCIIndex, digest, len(indexOf(fields)))
}

// putImage puts an empty index, which needs no blobs.
func putImage(h *harbortest.Harbor, repo, tag string, n int) string {
	return h.PutManifest(repo, tag, registry.MediaTypeOCIIndex, []byte(indexOf(fmt.Sprintf(`"manifests":[],"annotations":{"n":"%d"}`, n))))
}
