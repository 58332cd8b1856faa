package agent_test

import (
	"context"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/world"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// virtualSite is a site in memory whose agent has the default timeouts.
type virtualSite struct {
	host     *world.Host
	settings string           // lines of its configuration
	registry *registry.Client // as a user sees it
}

// newVirtualSite adds a host with a registry of some type. Its agent uses TLS if ca names an authority.
func newVirtualSite(t *testing.T, w *world.World, site, group, kind, ca string) *virtualSite {
	t.Helper()
	s := &virtualSite{host: w.Host(site, group)}
	s.settings = fmt.Sprintf("site: %s\ngroup: %s\ndataDir: %s\nhttp: {listen: %q}\n",
		site, group, t.TempDir(), s.host.Addr(7402))
	if ca != "" {
		dir := t.TempDir()
		if err := identity.Issue(ca, identity.ID{Group: group, Site: site}, identity.IssueOptions{OutDir: dir}); err != nil {
			t.Fatal(err)
		}
		s.settings += fmt.Sprintf("tls: {cert: %s, key: %s, ca: %s, trustDomain: example.com}\n",
			filepath.Join(dir, identity.CertFile), filepath.Join(dir, identity.KeyFile),
			filepath.Join(dir, identity.CACertFile))
	}
	url := "http://" + s.host.Addr(5000)
	if kind == "embedded" {
		s.settings += fmt.Sprintf("registry: {type: embedded, listen: %q}\n", s.host.Addr(5000))
	} else {
		url = s.host.Registry(harbortest.Config{Knobs: world.Plain}).URL
		s.settings += fmt.Sprintf("registry: {type: oci, url: %q}\n", url)
	}
	once := s.host.Env().Transport()
	once.DisableKeepAlives = true
	var err error
	if s.registry, err = registry.New(registry.Config{URL: url, Transport: once}); err != nil {
		t.Fatal(err)
	}
	return s
}

// runVirtualGroup runs the agents of a group below a parent, which may be nil, until stop is called.
func runVirtualGroup(t *testing.T, parent *virtualSite, members ...*virtualSite) (stop func()) {
	t.Helper()
	var raft []string
	for _, m := range members {
		raft = append(raft, fmt.Sprintf("%s: %q", m.host.Name, m.host.Addr(7400)))
	}
	parents := ""
	if parent != nil {
		parents = fmt.Sprintf(", parents: [%q]", parent.host.Addr(7401))
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	for _, m := range members {
		text := fmt.Appendf(nil, "%sraft: {listen: %q, members: {%s}}\nfabric: {listen: %q, socket: %s/s%s}\n",
			m.settings, m.host.Addr(7400), strings.Join(raft, ", "), m.host.Addr(7401), t.TempDir(), parents)
		cfg, err := config.Parse("test.yaml", text, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		a, err := agent.New(cfg, agent.Options{Env: m.host.Env()})
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			if err := a.Run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	return stop
}

// bubbleGoroutines returns the stacks of the other goroutines in the caller's bubble, once they all wait.
func bubbleGoroutines() []string {
	synctest.Wait()
	buf := make([]byte, 16<<20)
	stacks := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	bubble := regexp.MustCompile(`synctest bubble \d+\]`).FindString(stacks[0])
	return slices.DeleteFunc(stacks[1:], func(s string) bool { return !strings.Contains(s, bubble) })
}

// TestVirtualTime: agents deliver an image over a slow link without a socket, and leave no goroutine when they stop.
func TestVirtualTime(t *testing.T) {
	for _, name := range []string{"plain oci", "plain embedded", "tls oci", "tls embedded"} {
		security, kind, _ := strings.Cut(name, " ")
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, ca := world.New(t, 1), ""
				if security == "tls" {
					ca = t.TempDir()
					if err := identity.InitCA(ca, "example.com"); err != nil {
						t.Fatal(err)
					}
				}
				hq := newVirtualSite(t, w, "hq-a", "hq", kind, ca)
				a, b := newVirtualSite(t, w, "gd-a", "hq/gd", kind, ca), newVirtualSite(t, w, "gd-b", "hq/gd", kind, ca)
				link := w.Link("hq", "hq/gd")
				link.Shape(world.Mbit, 40*time.Millisecond)
				before := len(bubbleGoroutines())
				stopHQ, stopProvince := runVirtualGroup(t, nil, hq), runVirtualGroup(t, hq, a, b)
				time.Sleep(10 * time.Second)

				image := registrytest.NewImage(1, registrytest.Bytes(1, 1<<20))
				registrytest.Push(t, hq.registry, "team/app", "1", image)
				for _, s := range []*virtualSite{a, b} {
					world.Eventually(t, 30*time.Minute, func() error {
						_, err := s.registry.Resolve(t.Context(), "team/app", "1")
						return err
					})
				}

				link.Silence() // so that nobody gets an answer to a goodbye
				stopProvince()
				stopHQ()
				if left := bubbleGoroutines(); len(left) != before {
					t.Errorf("%d goroutines before, and now:\n%s", before, strings.Join(left, "\n\n"))
				}
			})
		})
	}
}

// waitsSoFar returns how often goroutines of this process have woken from a wait, by the function that waited.
func waitsSoFar() map[string]int64 {
	records := make([]runtime.BlockProfileRecord, 10_000)
	n, _ := runtime.BlockProfile(records)
	waits := map[string]int64{}
	helper := regexp.MustCompile(`^(runtime|sync)\.|/(wait|work|world)\.|tree\.pause`)
	for _, r := range records[:n] {
		for frames := runtime.CallersFrames(r.Stack()); ; {
			f, more := frames.Next()
			if !helper.MatchString(f.Function) || !more {
				waits[path.Base(f.Function)] += r.Count
				break
			}
		}
	}
	return waits
}

// TestIdle bounds what agents cost while nothing happens. It is not parallel, because it profiles the process.
func TestIdle(t *testing.T) {
	const maxGoroutines, maxWakeUps = 90, 1050 // for each agent; the wake-ups are those of a minute
	synctest.Test(t, func(t *testing.T) {
		w := world.New(t, 1)
		hq, city := newVirtualSite(t, w, "hq-a", "hq", "oci", ""), newVirtualSite(t, w, "sz-a", "hq/sz", "oci", "")
		others := len(bubbleGoroutines())
		runVirtualGroup(t, nil, hq)
		runVirtualGroup(t, hq, city)
		time.Sleep(time.Minute)

		before := waitsSoFar()
		runtime.SetBlockProfileRate(1)
		time.Sleep(time.Minute)
		runtime.SetBlockProfileRate(0)
		var wakeUps int64
		var causes []string
		for function, n := range waitsSoFar() {
			if n -= before[function]; n > 0 {
				wakeUps, causes = wakeUps+n, append(causes, fmt.Sprintf("%5d %s", n, function))
			}
		}
		slices.Sort(causes)
		goroutines := len(bubbleGoroutines()) - others
		t.Logf("two agents have %d goroutines, and %d wake-ups a minute:\n%s", goroutines, wakeUps,
			strings.Join(causes, "\n"))
		if goroutines > 2*maxGoroutines || wakeUps == 0 || wakeUps > 2*maxWakeUps {
			t.Errorf("want at most %d goroutines and %d wake-ups for each", maxGoroutines, maxWakeUps)
		}
	})
}
