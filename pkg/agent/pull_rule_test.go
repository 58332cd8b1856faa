package agent

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestVulnerableImageIsReplaced: a Harbor project forbids to pull vulnerable images, so the agent can't
// read what a tag shows. The site still gets the next version, and a deletion.
func TestVulnerableImageIsReplaced(t *testing.T) { inWorld(t, testVulnerableImageIsReplaced) }

func testVulnerableImageIsReplaced(t *testing.T) {
	h := newHarborTree(t)
	const ref = "team/app:1"
	shows := func(digest, state string) {
		t.Helper()
		eventually(t, "Harbor shows "+digest, func() error {
			if got := h.harbor.Tag("team/app", "1"); got != digest {
				return fmt.Errorf("it shows %q", got)
			}
			return nil
		})
		h.gd.waitRefState(ref, state)
	}
	shows(h.hq.push(ref), "")
	h.harbor.SetProject("team", harbortest.Project{Vulnerable: []string{"*"}}) // also the next one, until it is scanned
	shows(h.hq.push(ref), "failed")
	if w := h.hq.why(ref, "s1"); w.GetState() != "failed" {
		t.Errorf("why reports %v", w)
	}
	_, rec := h.hq.desired.Record(refOf(ref))
	if _, err := h.hq.publisher.Unpublish(t.Context(), refOf(ref), rec, "", "user/li"); err != nil {
		t.Fatal(err)
	}
	shows("", "")
}

// TestManyRefusedImages: the daily sweep of an unchanged repository finds that a new rule refuses its images. They are then
// asked for at a bounded rate, and clear by themselves.
func TestManyRefusedImages(t *testing.T) { inWorld(t, testManyRefusedImages) }

func testManyRefusedImages(t *testing.T) {
	const images = 250
	h, g, _ := serveHarbor(t)
	h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	h.SetProject("team", harbortest.Project{})
	for i := range images {
		putImage(h, "team/app", fmt.Sprintf("v%d", i), i)
	}
	a := startSweeping(t, g.config, "publish")
	waitIdle(t, a, images)
	s := &sweptHarbor{h, a}
	s.sweep(t, true)
	s.sweep(t, false)
	time.Sleep(10 * time.Minute) // the pushes are no longer fresh
	failed := func(want int) {
		t.Helper()
		eventually(t, "the refused images are reported", func() error {
			if counts, _ := a.refs.Counts(); counts[refs.Failed] != want {
				return fmt.Errorf("the states are %v, want %d failed", counts, want)
			}
			return nil
		})
	}
	h.SetProject("team", harbortest.Project{Vulnerable: []string{"*"}, Metadata: map[string]string{"prevent_vul": "true"}})
	a.sweeper.Changes.RereadEvery = 1
	must(t, a.sweeper.Sweep(t.Context(), false))
	failed(images)
	time.Sleep(30 * time.Second)
	h.Requests()
	time.Sleep(30 * time.Second)
	checks := 0
	for _, r := range h.Requests() {
		if r.Method == http.MethodHead {
			checks++
		}
	}
	if want := int(30 * time.Second / queue.RefusalPause); checks < want/2 || checks > want*5/4 {
		t.Errorf("%d checks in 30 seconds, want about %d", checks, want)
	}
	h.SetProject("team", harbortest.Project{})
	failed(0)
}
