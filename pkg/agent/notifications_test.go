package agent

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestNotifications_Restart: an address refuses the steps of a rollout until headquarters has restarted. They arrive after that,
// with the IDs that they had, also if so many rollouts followed that this one is archived.
func TestNotifications_Restart(t *testing.T) {
	t.Parallel()
	for _, archived := range []bool{false, true} {
		subtestInWorld(t, fmt.Sprintf("archived %v", archived), func(t *testing.T) {
			testNotificationsRestart(t, archived)
		})
	}
}

func testNotificationsRestart(t *testing.T, archived bool) {
	var mu sync.Mutex
	accepts, refused, sent := false, map[string]string{}, map[string]string{} // IDs of the steps of r1
	hook := serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var e struct {
			ID   string
			Data struct{ Rollout, Text string }
		}
		if err := json.NewDecoder(r.Body).Decode(&e); err != nil {
			t.Error(err)
		}
		mu.Lock()
		defer mu.Unlock()
		into := refused
		if accepts {
			into = sent
		} else {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		if e.Data.Rollout == "r1" {
			into[e.Data.Text] = e.ID
		}
	}))
	direct := embeddedRegistry(t)
	newCountingRegistry(t, direct).put(t, "app/web", "1", annotatedIndex("web"))
	m := newMaster(t, direct, "")
	m.cfg.Notify = []config.Notify{{URL: hook}}
	m.start().waitReady()
	hq := m.site.inside()
	digest := "sha256:" + strings.Repeat("a", 64)
	start := func(id string) {
		t.Helper()
		it := &catalogv1.RolloutItem{Repository: "app/web", Tag: "live", Target: &catalogv1.Descriptor{Digest: digest, MediaType: "m", Size: 1}}
		r := &catalogv1.Rollout{Id: id, Items: []*catalogv1.RolloutItem{it}, Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq"},
			MaxConcurrent: 1, OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait,
			Before: []*catalogv1.Gate{{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}}}}}}
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r}}})
		hq.steer(id, catalog.SteerAbort)
	}
	eventually(t, "headquarters has the newest feature level", func() error {
		if level := m.Node.Catalog().Level(); level < catalog.ArchiveLevel {
			return fmt.Errorf("it has %d", level)
		}
		return nil
	})
	start("r1")
	eventually(t, "the first step is refused", func() error {
		mu.Lock()
		defer mu.Unlock()
		if len(refused) == 0 {
			return fmt.Errorf("not yet")
		}
		return nil
	})
	r := m.Node.Catalog().Rollout("r1")
	if archived {
		packed, err := catalog.Archive(r)
		must(t, err)
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: packed}}})
	}
	m.stop()
	mu.Lock()
	accepts = true
	mu.Unlock()
	m.start()
	eventually(t, "all steps arrive", func() error {
		mu.Lock()
		defer mu.Unlock()
		for _, s := range r.GetSteps() {
			if sent[s.GetText()] == "" {
				return fmt.Errorf("%s is missing in %v", s.GetText(), sent)
			}
		}
		return nil
	})
	mu.Lock()
	defer mu.Unlock()
	for text, id := range refused {
		if sent[text] != id {
			t.Errorf("%s was %s, and is now %s", text, id, sent[text])
		}
	}
}
