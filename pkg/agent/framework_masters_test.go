// This file has headquarters whose registry is swept, and headquarters with two registries.

package agent

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// master is a site of headquarters that may be stopped and started again over the same data.
type master struct {
	*Agent
	t    testing.TB
	site *site
	cfg  *config.Config // for the next start
	stop func()
}

// newMaster prepares a site beside a registry that sends no notifications. It sweeps all the time.
func newMaster(t testing.TB, url, more string) *master {
	t.Helper()
	s := prepareAtHome(t, spec{name: "hq-a", group: "hq",
		extra: fmt.Sprintf("registry: {type: oci, url: %q%s}\nsweep: {interval: 200ms}\n", url, more)})
	m := &master{t: t, site: s, cfg: parseConfig(t, s.settings)}
	s.edit = func(c *config.Config, _ *env.Env) { *c = *m.cfg }
	return m
}

func (m *master) start() *master {
	m.t.Helper()
	m.site.start()
	m.Agent, m.stop = m.site.agent, m.site.stop
	return m
}

func (m *master) waitReady() *master {
	m.t.Helper()
	eventually(m.t, "the registry is swept", func() error {
		if checks := m.readinessChecks(); !isReady(checks) {
			return fmt.Errorf("%v", checks)
		}
		return nil
	})
	return m
}

// waitMarker waits until the registry has a marker, so that its loss will be noticed.
func (m *master) waitMarker() {
	m.t.Helper()
	eventually(m.t, "there is a marker", func() error {
		var known history.MarkerCounters
		if err := m.Store.ReadValue(history.MarkerKey, &known); err != nil || known.Confirmed == 0 {
			return fmt.Errorf("marker %+v, %v", known, err)
		}
		return nil
	})
}

// waitMarkerRaised waits until the marker was raised. Until the next time, ten seconds later, a test can put
// another registry at the same address: a real one does not change between two requests.
func (m *master) waitMarkerRaised() {
	m.t.Helper()
	var was history.MarkerCounters
	must(m.t, m.Store.ReadValue(history.MarkerKey, &was))
	m.refs.Written.Set()
	eventually(m.t, "the marker is raised", func() error {
		var known history.MarkerCounters
		if err := m.Store.ReadValue(history.MarkerKey, &known); err != nil || known.Confirmed <= was.Confirmed {
			return fmt.Errorf("marker %+v, %v", known, err)
		}
		return nil
	})
}

func (m *master) published(id string) bool {
	_, ok := m.Node.Catalog().Get(refOf(id))
	return ok
}

// waitPublished waits until refs are in the catalog.
func (m *master) waitPublished(ids ...string) {
	m.t.Helper()
	for _, id := range ids {
		eventually(m.t, id+" is published", func() error {
			if !m.published(id) {
				return fmt.Errorf("it is not, and the last sweep reports: %v", m.sweepErr())
			}
			return nil
		})
	}
}

// waitOldImages waits until exactly these refs are known and counted as old images. None may be in the catalog.
func (m *master) waitOldImages(ids ...string) {
	m.t.Helper()
	slices.Sort(ids)
	eventually(m.t, fmt.Sprint("old images ", ids), func() error {
		var found []string
		err := m.history.EachExisting(func(ref catalog.Ref, _ refs.Stored) bool {
			found = append(found, ref.String())
			return true
		})
		if n := m.history.Existing.Images.Load(); err != nil || !slices.Equal(found, ids) || n != int64(len(ids)) {
			return fmt.Errorf("there are %v, and %d are counted; %v", found, n, err)
		}
		return nil
	})
	for _, id := range ids {
		if m.published(id) {
			m.t.Errorf("%s was there before, and is published", id)
		}
	}
}

func (m *master) sweepErr() error {
	return m.Checks.State().SweepErr
}

func (m *master) listExisting(patterns ...string) (refs []string, err error) {
	s := &listing{ctx: m.t.Context()}
	err = m.admin.Publish(&adminv1.PublishRequest{Existing: true, Repositories: patterns}, s)
	for _, r := range s.all {
		if r.GetRef() != "" {
			refs = append(refs, r.GetRef())
		}
	}
	if err == nil && !s.all[len(s.all)-1].GetDone() {
		m.t.Errorf("the list ends with %v", s.all[len(s.all)-1])
	}
	return refs, err
}

func (m *master) checkHarbor(t *testing.T, name string) diagnose.Check {
	t.Helper()
	for _, c := range m.doctor.CheckHarbor(t.Context()) {
		if c.Name == name {
			return c
		}
	}
	t.Fatalf("there is no check %q", name)
	return diagnose.Check{}
}

// listing collects what a publish streams.
type listing struct {
	grpc.ServerStream
	ctx context.Context
	all []*adminv1.PublishResponse
}

func (s *listing) Context() context.Context { return s.ctx }

func (s *listing) Send(r *adminv1.PublishResponse) error {
	s.all = append(s.all, r)
	return nil
}

// harborMaster returns an agent of headquarters beside a Harbor. It is not started.
func harborMaster(t *testing.T) (*harbortest.Harbor, *master) {
	h, g, password := serveHarbor(t)
	m := newMaster(t, g.url, "")
	m.cfg.Registry.Type, m.cfg.Registry.Username, m.cfg.Registry.PasswordFile = "harbor", h.Username(), password
	return h, m
}

// harborPair is a headquarters with two Harbors and a witness.
type harborPair struct {
	t             *testing.T
	a, b, witness *site
}

func startHarborPair(t *testing.T) harborPair {
	sites := start(t,
		spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "hq-b", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"})
	h := harborPair{t, sites["hq-a"], sites["hq-b"], sites["hq-w"]}
	h.setPublic(h.a, true)
	h.setPublic(h.b, true)
	time.Sleep(time.Minute) // both get their markers
	return h
}

func (h harborPair) setPublic(s *site, public bool) {
	s.faulty.SetProject("shop", harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
}

// push pushes a new image, and waits until both Harbors have it and their markers cover it.
func (h harborPair) push(at *site, ref string) string {
	h.t.Helper()
	digest := at.push(ref, image(1<<10, 1))
	h.waitBothServe(ref, digest)
	time.Sleep(15 * time.Second)
	return digest
}

func (h harborPair) waitBothServe(ref, digest string) {
	h.t.Helper()
	h.a.waitServes(ref, digest)
	h.b.waitServes(ref, digest)
}

// restoreUnnoticed restores the first Harbor, and collects the garbage that would have told its agent.
func (h harborPair) restoreUnnoticed(restore func()) {
	h.a.stop()
	restore()
	h.a.faulty.CollectGarbage()
	h.a.start()
	h.a.waitReady()
}

// awaitStatus waits until status lists exactly some causes, and has some words.
func (h harborPair) awaitStatus(limit time.Duration, causes []string, words ...string) {
	h.t.Helper()
	within(h.t, limit, fmt.Sprint("status lists ", causes), func() error {
		stream, err := h.witness.admin.Tree(h.t.Context(), &adminv1.TreeRequest{})
		if err != nil {
			return err
		}
		tree, err := stream.Recv()
		if err != nil {
			return err
		}
		status := view.StatusOf(view.TreeOf(tree), view.Rollouts{}, view.Conflicts{}, view.Deletions{})
		hasCause := func(p view.Problem, cause string) bool { return p.Cause == cause }
		if !slices.EqualFunc(status.Problems, causes, hasCause) {
			return fmt.Errorf("it lists %+v", status.Problems)
		}
		return checkContains(status.Text(view.Style{}), words...)
	})
}

func (h harborPair) restoreAll(want uint32) {
	h.t.Helper()
	resp, err := h.b.admin.RestoreDeletions(h.t.Context(), &adminv1.RestoreDeletionsRequest{All: true})
	if err != nil || resp.GetSettled() != want {
		h.t.Fatalf("restored %v, want %d tags: %v", resp, want, err)
	}
}

// masters is a headquarters of two registries and a witness, with a province.
type masters struct {
	a, b, w, gd *site
	pushed      map[string]string // what all registries should show
}

// startMasters starts the sites with registries of one kind.
func startMasters(t *testing.T, kind spec) *masters {
	as := func(name, group string) spec { kind.name, kind.group = name, group; return kind }
	all := start(t, as("hq-a", "hq"), as("hq-b", "hq"), spec{name: "hq-w", group: "hq", extra: witness}, as("gd-a", "hq/gd"))
	return &masters{all["hq-a"], all["hq-b"], all["hq-w"], all["gd-a"], map[string]string{}}
}

func (m *masters) push(at *site, ref string) { m.pushed[ref] = at.push(ref, image(1<<10, 1)) }

func (m *masters) waitServeAll(sites ...*site) {
	m.a.t.Helper()
	for _, s := range sites {
		for ref, digest := range m.pushed {
			s.waitServes(ref, digest)
		}
	}
}

// waitSettled waits until all sites show all that was pushed, and headquarters says so.
func (m *masters) waitSettled() {
	m.a.t.Helper()
	m.waitServeAll(m.a, m.b, m.gd)
	for ref, digest := range m.pushed {
		m.a.waitDeliveredEverywhere(ref, digest)
	}
}

// startGatedMasters puts a gate between the agent hq-b and its registry, and delivers app/web:1.
func startGatedMasters(t *testing.T) (*masters, *gate) {
	m := startMasters(t, spec{own: true})
	direct := "http://" + m.b.addr(5000)
	g := newGate(t, direct)
	m.b.restartWith(direct, g.url)
	m.b.waitReady()
	m.push(m.a, "app/web:1")
	m.waitSettled()
	return m, g
}

const balancerReady = "/readyz?for=balancer"

// startBalancedMasters starts two Harbors, a witness and more sites. hq-a leads, and both masters are offered.
func startBalancedMasters(t *testing.T, more ...spec) (a, b *site, all map[string]*site) {
	all = start(t, append([]spec{
		{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true},
		{name: "hq-b", group: "hq", fake: true, harbor: true, webhooks: true},
		{name: "hq-w", group: "hq", extra: witness},
	}, more...)...)
	a, b = all["hq-a"], all["hq-b"]
	for _, project := range []string{"app", "prod", "city", "other"} {
		a.faulty.SetProject(project, harbortest.Project{})
	}
	a.becomeRoot()
	for _, sp := range more {
		if sp.extra != witness {
			a.waitSiteState(sp.name, "synced")
		}
	}
	b.waitServes("app/web:live", a.push("app/web:live", image(1<<10, 1)))
	a.waitOffered()
	b.waitOffered()
	a.requireStaysOffered(5 * time.Second)
	return a, b, all
}

func (s *site) waitOffered() {
	s.t.Helper()
	within(s.t, 10*time.Minute, s.name+" is offered", func() error { _, err := s.get(balancerReady); return err })
}

func (s *site) waitWithdrawn(limit time.Duration, words ...string) {
	s.t.Helper()
	within(s.t, limit, s.name+" is withdrawn", func() error {
		body, err := s.get(balancerReady)
		if err == nil {
			return errors.New("it is offered")
		}
		return checkContains(body, words...)
	})
}

func (s *site) requireStaysOffered(d time.Duration) {
	s.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		_, err := s.get(balancerReady)
		must(s.t, err)
	}
}

// masterOutages are the ways in which a master can be away. Each returns the function that ends it.
var masterOutages = map[string]func(s *site, others ...*site) (end func()){
	"machine": func(s *site, _ ...*site) func() {
		s.kill()
		s.faulty.Stop()
		return func() { s.faulty.Start(); s.start() }
	},
	"registry": func(s *site, _ ...*site) func() {
		s.faulty.Stop()
		return s.faulty.Start
	},
	"read-only": func(s *site, _ ...*site) func() {
		s.setReadOnly(true)
		return func() { s.setReadOnly(false) }
	},
	"full disk": func(s *site, _ ...*site) func() { return s.faulty.FillDisk() },
	"network": func(s *site, others ...*site) func() {
		for _, other := range others {
			s.linkTo(other).Silence()
		}
		return func() {
			for _, other := range others {
				s.linkTo(other).Heal()
			}
		}
	},
}

// startHeadquarters starts an agent that publishes everything in the registry.
func startHeadquarters(t testing.TB, c *countingRegistry) *Agent {
	return startSweeping(t, fmt.Sprintf("{type: oci, url: %q}", c.url), "publish")
}

// startSweeping starts an agent of headquarters for a registry. existing is publish.existing.
func startSweeping(t testing.TB, registry, existing string) *Agent {
	t.Helper()
	s := prepareAtHome(t, spec{name: "hq-a", group: "hq",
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

// sweptHarbor is headquarters with a Harbor that sends no webhooks.
type sweptHarbor struct {
	*harbortest.Harbor
	agent *Agent
}

// sweepHarbor starts an agent at a Harbor with images, tagsPer in each repository. existing is publish.existing.
func sweepHarbor(t testing.TB, images, tagsPer int, knobs harbortest.Knobs, existing string) *sweptHarbor {
	h, g, _ := serveHarbor(t)
	knobs.DeleteRight = true
	h.Turn(func(k *harbortest.Knobs) { *k = knobs })
	for i := range images {
		project := fmt.Sprintf("team%d", i/tagsPer%5)
		h.SetProject(project, harbortest.Project{})
		putImage(h, fmt.Sprintf("%s/app%d", project, i/tagsPer), fmt.Sprintf("v%d", i%tagsPer), i)
	}
	s := &sweptHarbor{h, startSweeping(t, g.config, existing)}
	if existing == "publish" {
		waitIdle(t, s.agent, images)
	}
	<-s.agent.Checks.FirstSweep()
	until(t, "all images are known", s.agent.queue.Idle)
	return s
}

// sweep sweeps, and returns the paths of its requests. Regular checks of the registry are left out.
func (s *sweptHarbor) sweep(t testing.TB, urgent bool) (requests []string) {
	t.Helper()
	s.Requests()
	must(t, s.agent.sweeper.Sweep(t.Context(), urgent))
	until(t, "the sweep's work is done", s.agent.queue.Idle)
	for _, r := range s.Requests() {
		if r.Path != "/v2/" && !strings.HasSuffix(r.Path, "/projects/"+path.Dir(registry.MarkerRepository)) && !strings.Contains(r.Path, registry.MarkerRepository) {
			requests = append(requests, r.Path)
		}
	}
	return requests
}

func (s *sweptHarbor) published(repo, tag string) string {
	rec, _ := s.agent.Node.Catalog().Get(catalog.Ref{Repository: repo, Tag: tag})
	return catalog.TagDigest(rec)
}

// markerWrites returns what was done to the marker since the last call: the requests that are rows of Harbor's audit
// log, and the digests of the blobs that were put.
func (s *sweptHarbor) markerWrites() (rows, blobs []string) {
	for _, r := range s.Requests() {
		query, _ := url.ParseQuery(r.Query)
		switch path, ok := strings.CutPrefix(r.Path, "/v2/"+registry.MarkerRepository); {
		case ok && strings.HasPrefix(path, "/manifests/") && r.Method != http.MethodHead:
			rows = append(rows, r.String())
		case ok && r.Method == http.MethodPut:
			blobs = append(blobs, query.Get("digest"))
		}
	}
	return rows, blobs
}

// pushReported pushes an image with a webhook, and waits until the marker covers it.
func (s *sweptHarbor) pushReported(t *testing.T, tag string, n int) string {
	digest := putImage(s.Harbor, "team0/app0", tag, n)
	s.agent.handleEvent(t.Context(), registry.Event{
		Action: registry.ActionPush, Repository: "team0/app0", Tag: tag, Digest: digest, Time: time.Now(),
	})
	time.Sleep(13 * time.Second)
	return digest
}
