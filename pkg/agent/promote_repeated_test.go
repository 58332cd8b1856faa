package agent

import (
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRepeatedJob: jobs with the same images and plan all get one rollout, even if they start at the same time. A job
// that asks for anything else does not get it.
func TestRepeatedJob(t *testing.T) { inWorld(t, testRepeatedJob) }

func testRepeatedJob(t *testing.T) {
	type request = adminv1.StartRolloutRequest
	hq := newReleasing(t)
	for _, ref := range []string{"app/web:1", "app/web:2", "app/api:1", "app/db:1"} {
		hq.pushVersion(ref, "", time.Time{})
	}
	job := func(change func(*request)) (*adminv1.StartRolloutResponse, error) {
		req := &request{Refs: []string{"app/web:1", "app/api:1"}, As: "live", StoredPlan: "held", AcceptRunning: true}
		change(req)
		return hq.s.StartRollout(t.Context(), req)
	}
	unchanged := func(*request) {}

	var jobs sync.WaitGroup
	for range 4 {
		jobs.Go(func() {
			if _, err := job(unchanged); err != nil {
				t.Errorf("at the same time: %v", err)
			}
		})
	}
	jobs.Wait()
	rollouts := hq.Node.Catalog().Rollouts()
	if len(rollouts) != 1 {
		t.Fatalf("%d rollouts have started", len(rollouts))
	}
	id := rollouts[0].GetId()

	for name, change := range map[string]func(*request){
		"the same":      unchanged,
		"a dry run":     func(r *request) { r.DryRun = true },
		"another order": func(r *request) { r.Refs = []string{"app/api:1", "app/web:1"} },
		"supersede":     func(r *request) { r.Supersede = true },
	} {
		if r, err := job(change); err != nil || !r.GetExisting() || r.GetRollout().GetId() != id {
			t.Errorf("%s: %v, %v", name, r, err)
		}
	}
	for name, change := range map[string]func(*request){
		"another image":   func(r *request) { r.Refs[0] = "app/web:2" },
		"fewer images":    func(r *request) { r.Refs = r.Refs[:1] },
		"more images":     func(r *request) { r.Refs = append(r.Refs, "app/db:1") },
		"another plan":    func(r *request) { r.StoredPlan = "" },
		"an older client": func(r *request) { r.AcceptRunning = false },
	} {
		if r, err := job(change); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("%s: %v, %v", name, r, err)
		}
	}

	hq.steer(id, catalog.SteerPause)
	if r, err := job(unchanged); err != nil || r.GetRollout().GetPhase() != catalog.RolloutPaused {
		t.Errorf("a repeated job does not keep the pause: %v, %v", r, err)
	}
	if r, err := job(func(r *request) { r.Supersede = true }); err != nil || r.GetExisting() {
		t.Errorf("a paused rollout is not superseded: %v, %v", r, err)
	}
}

// TestRepeatedJob_Again: a job that releases a file again can be repeated, too.
func TestRepeatedJob_Again(t *testing.T) { inWorld(t, testRepeatedJobAgain) }

func testRepeatedJobAgain(t *testing.T) {
	hq := newReleasing(t)
	hq.pushVersion("app/web:1.0.0", "", time.Time{})
	again := func(r *adminv1.StartRolloutRequest) { r.Again, r.AcceptRunning = true, true }
	first, err := hq.apply("1.0.0", "1", again)
	must(t, err)
	second, err := hq.apply("1.0.0", "1", again)
	if err != nil || !second.GetExisting() || second.GetRollout().GetId() != first.GetRollout().GetId() {
		t.Errorf("%v, %v", second, err)
	}
}
