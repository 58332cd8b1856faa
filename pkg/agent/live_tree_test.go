package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// live is a running agent, seen from inside.
type live struct {
	*Agent
	t   testing.TB
	reg string // HOST:PORT of its registry
}

// inside returns the view from inside the agent that runs now.
func (s *site) inside() *live { return &live{Agent: s.agent, t: s.t, reg: s.addr(5000)} }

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

func (g *gate) refuses(f func(*http.Request) bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refuse = f
}

// blocks makes the matching requests wait until release is called, or the test ends.
func (g *gate) blocks(t testing.TB, match func(*http.Request) bool) (release func()) {
	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	g.refuses(func(r *http.Request) bool {
		if match(r) {
			<-released
		}
		return false
	})
	return release
}

// wrote returns the writes since the last call, except those of the marker.
func (g *gate) wrote() (out []string) {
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

// runTree starts one site in each group, parents first, and returns them by group. A site whose group has a
// gate uses the registry behind it; the others have embedded ones. Below headquarters, these collect
// garbage soon, but not so soon that a slow push suffers.
func runTree(t testing.TB, gates map[string]*gate, groups ...string) map[string]*live {
	return runTreeWith(t, gates, nil, groups...)
}

// runTreeWith is runTree with further lines in the configuration of some groups.
func runTreeWith(t testing.TB, gates map[string]*gate, lines map[string]string, groups ...string) map[string]*live {
	var specs []spec
	for i, group := range groups {
		sp := spec{name: fmt.Sprint("s", i), group: group, atHome: true, extra: lines[group] + "\n"}
		sp.prepare = func(a *Agent) { a.publisher.Webhooks.Accept(time.Now()) } // as if each registry sent notifications
		if g := gates[group]; g != nil {
			sp.extra += fmt.Sprintf("registry: %s\n", cmp.Or(g.config, fmt.Sprintf("{type: oci, url: %q}", g.url)))
		} else if group != "hq" {
			sp.keys = ", gc: {interval: 1s, grace: 3s}"
		}
		specs = append(specs, sp)
	}
	sites, out := lay(t, specs...), map[string]*live{}
	for _, sp := range specs {
		s := sites[sp.name]
		s.start()
		out[s.group] = s.inside()
		if g := gates[s.group]; g != nil {
			out[s.group].reg = strings.TrimPrefix(g.url, "http://")
		}
	}
	for _, group := range groups {
		until(t, group+" has a catalog", func() bool { return out[group].Node.Catalog().Position().GetEpoch() != "" })
	}
	time.Sleep(time.Second) // for the first reports and rosters
	return out
}

// push pushes a new image to this site's registry, and returns its digest.
func (l *live) push(ref string) string {
	l.t.Helper()
	tick(l.t)
	img, err := random.Image(4096, 3)
	must(l.t, err)
	r, err := name.ParseReference(l.reg+"/"+ref, name.Insecure)
	must(l.t, err)
	must(l.t, remote.Write(r, img, via(l.t)))
	d, err := img.Digest()
	must(l.t, err)
	if l.Embedded == nil {
		l.queue.Add(queue.Key{Repository: at(ref).Repository, Tag: at(ref).Tag})
	}
	tick(l.t) // so that what follows does not race with the agent's worker
	return d.String()
}

func at(ref string) catalog.Ref {
	repo, tag, err := registry.ParseRef(ref)
	if err != nil {
		panic(err)
	}
	return catalog.Ref{Repository: repo, Tag: tag}
}

// shown returns the digest of a ref in this site's registry; empty: it does not exist.
func (l *live) shown(ref string) string {
	l.t.Helper()
	d, err := l.observed(ref)
	must(l.t, err)
	return d
}

// observed is shown for a registry that may refuse the question for now.
func (l *live) observed(ref string) (string, error) {
	d, err := l.registry.Observe(context.Background(), at(ref))
	if errors.Is(err, registry.ErrProxyCache) {
		return "", nil
	}
	return d, err
}

func (l *live) shows(ref, digest string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" shows "+ref, func() error {
		if d, err := l.observed(ref); err != nil || d != digest {
			p, _ := l.refs.AllPending()
			return fmt.Errorf("it shows %q (error %v), want %q; pending: %v", d, err, digest, p[ref])
		}
		return nil
	})
}

// state waits until this site reports a state of a ref; empty: the ref is not pending.
func (l *live) state(ref, state string, words ...string) {
	l.t.Helper()
	eventually(l.t, l.Config.Group+" reports "+ref+" as "+state, func() error {
		all, _ := l.refs.AllPending()
		p := all[ref]
		if p.GetState() != state {
			return fmt.Errorf("it reports %v", p)
		}
		for _, w := range words {
			if !strings.Contains(p.GetReason(), w) {
				return fmt.Errorf("it reports %q, without %q", p.GetReason(), w)
			}
		}
		return nil
	})
}

// whole returns an error unless the registry has everything below a digest.
func (l *live) whole(repo, digest string) error {
	ctx := context.Background()
	m, err := l.Registry.Manifest(ctx, repo, digest)
	if err != nil {
		return err
	}
	c, err := registry.Collect(ctx, func(ctx context.Context, d string) (registry.Manifest, error) {
		return l.Registry.Manifest(ctx, repo, d)
	},
		&catalogv1.Descriptor{MediaType: m.MediaType, Digest: digest, Size: int64(len(m.Content))})
	if err != nil {
		return err
	}
	for _, b := range c.Blobs {
		if _, err := l.Registry.StatBlob(ctx, repo, b.GetDigest()); err != nil {
			return err
		}
	}
	return nil
}

func (l *live) do(c *catalogv1.Change) error {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	results, err := l.Node.Propose(ctx, "user/test", c)
	must(l.t, err)
	return results[0].Err
}

func (l *live) must(c *catalogv1.Change) {
	l.t.Helper()
	must(l.t, l.do(c))
}

func (l *live) stage(patterns ...string) {
	l.must(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
		{Name: "releases", Repositories: patterns, Delivery: catalog.DeliveryStaged},
	}}}})
}

// promote starts a rollout of refs from headquarters, with one wave for each group.
func (l *live) promote(id string, refs []string, as func(string) string, groups ...string) {
	l.t.Helper()
	l.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: l.rolloutOf(id, refs, as, groups...)}}})
}

func (l *live) rolloutOf(id string, refs []string, as func(string) string, groups ...string) *catalogv1.Rollout {
	l.t.Helper()
	r := &catalogv1.Rollout{Id: id, Plan: &catalogv1.Plan{Name: "p", Timezone: "UTC"}}
	for _, ref := range refs {
		_, rec := l.desired.Record(at(ref))
		to := at(as(ref))
		r.Items = append(r.Items, &catalogv1.RolloutItem{
			Repository: to.Repository, Tag: to.Tag, SourceRepository: rec.Repository, SourceTag: rec.Tag,
			Target: rec.Target, Referrers: rec.Referrers,
		})
	}
	slices.SortFunc(r.Items, func(x, y *catalogv1.RolloutItem) int { return strings.Compare(x.Repository+x.Tag, y.Repository+y.Tag) })
	for _, g := range groups {
		r.Plan.Waves = append(r.Plan.Waves, &catalogv1.Wave{
			Name: strings.ReplaceAll(g, "/", "-"), Groups: []string{g}, MaxConcurrent: 1,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait,
		})
	}
	return r
}

// ship pushes a version of some services, and promotes it to their tags "live" in headquarters and a province. It takes refs
// from running rollouts. The last wave soaks.
func (l *live) ship(id, tag string, soak time.Duration, services ...string) (images []string) {
	l.t.Helper()
	var refs []string
	for _, s := range services {
		ref := "prod/" + s + ":" + tag
		refs, images = append(refs, ref), append(images, l.push(ref))
		eventually(l.t, ref+" is in the catalog", func() error {
			if raw, _ := l.desired.Record(at(ref)); raw == nil {
				return fmt.Errorf("not yet")
			}
			return nil
		})
	}
	r := l.rolloutOf(id, refs, func(ref string) string { return strings.TrimSuffix(ref, tag) + "live" }, "hq", "hq/gd")
	for _, w := range r.GetPlan().GetWaves() {
		w.OnOffline = catalog.OnOfflineSkip
	}
	r.Plan.Waves[1].Soak = durationpb.New(soak)
	l.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
		Others: catalog.OthersFinish}}})
	return images
}

// reaches waits until a rollout is in a phase.
func (l *live) reaches(id, phase string) {
	l.t.Helper()
	eventually(l.t, id+" is "+phase, func() error {
		if r := l.Node.Catalog().Rollout(id); r.GetPhase() != phase {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

func same(ref string) string { return ref }

// retryFailed makes a site try a ref again as soon as headquarters knows that the last attempt failed.
// Otherwise the test would wait longer after each attempt.
func (l *live) retryFailed(hq *live, ref string) {
	p := l.refs.Pending(at(ref))
	if known := hq.Node.Health(at(ref)).Pending(l.Config.Site, at(ref)); p.GetState() == "failed" &&
		known.GetState() == "failed" && known.GetAttempts() == p.GetAttempts() {
		l.queue.Add(queue.Key{Repository: at(ref).Repository, Tag: at(ref).Tag})
	}
}

// observe proposes an observation of one group, as the controller does.
func (l *live) observe(id, group, state string) {
	l.t.Helper()
	err := l.do(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: &catalogv1.ObserveRollout{
		Id: id, Seen: l.Node.Catalog().Rollout(id).GetVersion(), Groups: []*catalogv1.ObservedGroup{{Group: group, State: state}},
	}}})
	if err != nil && !errors.Is(err, catalog.ErrUnchanged) { // the root was faster
		l.t.Fatalf("%s: %s %s: %v; %v", id, group, state, err, l.Node.Catalog().Rollout(id))
	}
}

func (l *live) steer(id, verb string) {
	l.must(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: id, Verb: verb}}})
}

func (l *live) holdsContent(ref, digest string) {
	l.t.Helper()
	repo := at(ref).Repository
	eventually(l.t, l.Config.Group+" holds "+ref, func() error {
		if held := l.shown(repo + ":" + local.HoldTag(digest)); held != digest {
			return fmt.Errorf("the hold shows %q", held)
		}
		return l.whole(repo, digest)
	})
}
