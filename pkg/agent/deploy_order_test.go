package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// shop is a product with images and the artifact prod/deploy. It records the order in which their tags move at gd.
type shop struct {
	hq, gd  *site
	version int

	mu    sync.Mutex
	moved []string
	slow  string // the repository whose tag takes a while, so that the others would overtake it
}

func changesLive(r *http.Request, name string) bool {
	return (r.Method == http.MethodPut || r.Method == http.MethodDelete) && r.URL.Path == "/v2/prod/"+name+"/manifests/live"
}

func newShop(t *testing.T) *shop {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
	s := &shop{hq: sites["hq-a"], gd: sites["gd-a"]}
	s.hq.setStagedPolicy()
	s.hq.waitSiteState("gd-a", "synced")
	s.gd.faulty.OnMove(func(ref, _ string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if repo, ok := strings.CutSuffix(ref, ":live"); ok {
			s.moved = append(s.moved, strings.TrimPrefix(repo, "prod/"))
		}
	})
	s.gd.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		s.mu.Lock()
		slow := changesLive(r, s.slow)
		s.mu.Unlock()
		if slow {
			time.Sleep(3 * time.Second)
		}
		return false
	}})
	return s
}

func (s *shop) delay(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slow = name
}

// release promotes new versions of the artifact and of some images as live.
func (s *shop) release(names ...string) (p startedRollout) {
	s.delay("web")
	s.version++
	var refs []string
	for _, name := range append(names, "deploy") {
		ref, content := fmt.Sprintf("prod/%s:%d", name, s.version), image(100, 1)
		if name == "deploy" {
			content = registrytest.NewArtifact("application/vnd.cncf.flux.config.v1+json", ref, nil)
		}
		s.hq.push(ref, content)
		refs = append(refs, ref)
	}
	eventually(s.hq.t, "the start", func() error {
		got, err := s.hq.admin.StartRollout(s.hq.t.Context(), &adminv1.StartRolloutRequest{Refs: refs, As: "live"})
		p = startedRollout{s.hq, got.GetRollout().GetId()}
		return err
	})
	return p
}

// released is release, and waits for its end.
func (s *shop) released() startedRollout {
	s.hq.t.Helper()
	p := s.release("web")
	s.expect("web", "deploy")
	p.waitEnded("succeeded")
	return p
}

func (s *shop) rollBack(p startedRollout) {
	s.delay("deploy")
	p.steer("rollback")
}

// expect checks which tags have moved since the last call, once two minutes have passed.
func (s *shop) expect(order ...string) {
	s.hq.t.Helper()
	time.Sleep(2 * time.Minute)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.moved, order) {
		s.hq.t.Fatalf("the tags moved in the order %q, want %q", s.moved, order)
	}
	s.moved = nil
}

// refuse makes the registry refuse to change a tag.
func (s *shop) refuse(name string) (end func()) {
	return s.gd.faulty.AddFault(harbortest.Fault{Status: http.StatusForbidden, Code: "DENIED",
		Match: func(r *http.Request) bool { return changesLive(r, name) }})
}

// away stops the agent of gd while something happens.
func (s *shop) away(meanwhile func()) {
	s.gd.kill()
	meanwhile()
	s.gd.start()
}

// TestDeployOrder: the artifact of a release moves after its images, and moves back before them.
func TestDeployOrder(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*shop){
		"two releases and back": func(s *shop) {
			for _, p := range slices.Backward([]startedRollout{s.released(), s.released()}) {
				s.rollBack(p)
				s.expect("deploy", "web")
			}
		},
		"back to a release with other images": func(s *shop) {
			s.released()
			s.release("api")
			s.expect("api", "deploy")
			s.rollBack(s.released())
			s.expect("deploy", "web")
		},
		"failures and restarts": func(s *shop) {
			s.released()
			stepwise := func(first, second string, begin func()) {
				endFirst, endSecond := s.refuse(first), s.refuse(second)
				begin()
				s.expect()
				s.away(endFirst)
				s.expect(first)
				s.away(endSecond)
				s.expect(second)
			}
			var p startedRollout
			stepwise("web", "deploy", func() { p = s.release("web") })
			stepwise("deploy", "web", func() { s.rollBack(p) })
		},
		"an image fails": func(s *shop) {
			end := s.refuse("web")
			s.release("web")
			s.expect()
			s.away(end)
			s.expect("web", "deploy")
		},
		"away for two releases": func(s *shop) {
			s.away(func() {
				s.release("web").waitEnded("succeeded")
				s.release().waitEnded("succeeded")
			})
			s.expect("web", "deploy")
		},
		"away for rollbacks": func(s *shop) {
			first, second := s.released(), s.released()
			for _, p := range []startedRollout{second, first} {
				s.away(func() { s.rollBack(p); p.waitEnded("rolled-back") })
				s.expect("deploy", "web")
			}
		},
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, func(t *testing.T) { test(newShop(t)) }) })
	}
}
