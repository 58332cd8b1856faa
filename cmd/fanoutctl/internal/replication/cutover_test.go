package replication

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

var (
	toGD    = harbortest.Rule{Name: "to-gd", Repositories: "app/**"}
	nightly = harbortest.Rule{Name: "nightly", Repositories: "app/web", Disabled: true}
)

// TestCutover: a cutover waits for the last run of the rule and for the site, and an undo waits for the site.
func TestCutover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, toGD)
		w.delay = 10 * time.Second
		w.harbor.FailReplication(1, "reset", 0)
		req, began := Request{Rules: []string{"to-gd"}}, time.Now()
		docs, err := w.Cutover(t.Context(), req, false)
		want := []view.Cutover{{SchemaVersion: view.SchemaVersion, Rule: "to-gd", Repositories: []string{"app/**"},
			Sites: []string{"gd-a"}, Trigger: "event_based"}}
		if diff := cmp.Diff(want, docs); err != nil || diff != "" {
			t.Fatal(err, diff)
		}
		if took := time.Since(began); took < 2*time.Minute+w.delay || len(w.notes) != 1 {
			t.Errorf("it took %s, and told the user %q", took, w.notes)
		}
		docs, err = w.Undo(t.Context(), req)
		want[0].Undone = true
		if diff := cmp.Diff(want, docs); err != nil || diff != "" || len(w.enabled()) != 1 {
			t.Fatal(err, diff, w.enabled())
		}
		steps := []string{"publish app/web:1", "take over to-gd@hq.example.com", "give back to-gd@hq.example.com"}
		if diff := cmp.Diff(steps, w.steps); diff != "" {
			t.Error(diff)
		}
	})
}

// TestCutover_Cut cuts each call of a cutover, and then the call with the same number of its undo. Harbor and
// fanout never both deliver, a second run finishes the work, and a rule that a person had disabled stays so.
func TestCutover_Cut(t *testing.T) {
	for n, cut := 1, true; cut; n++ {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, toGD, nightly)
			w.delay, cut = 1500*time.Millisecond, false
			req := Request{Rules: []string{"to-gd", "nightly"}}
			twice := func(run func() ([]view.Cutover, error)) {
				w.calls, w.cutAt = 0, n
				_, err := run()
				if w.cutAt = 0; errors.Is(err, errCut) {
					cut = true
					_, err = run()
				}
				if err != nil {
					t.Fatalf("call %d: %v", n, err)
				}
			}
			twice(func() ([]view.Cutover, error) { return w.Cutover(t.Context(), req, false) })
			if len(w.enabled()) > 0 || len(w.takeovers) != 2 {
				t.Errorf("call %d: after the cutover, %q are enabled beside %v", n, w.enabled(), w.takeovers)
			}
			twice(func() ([]view.Cutover, error) { return w.Undo(t.Context(), req) })
			if !slices.Equal(w.enabled(), []string{"to-gd"}) || len(w.takeovers) > 0 {
				t.Errorf("call %d: after the undo, %q are enabled beside %v", n, w.enabled(), w.takeovers)
			}
			if !cut && n < 20 {
				t.Errorf("there are only %d calls", n)
			}
		})
	}
}

// TestUndo_SiteAway: the rule stays disabled while its site may still deliver.
func TestUndo_SiteAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, req := newWorld(t, toGD), Request{Rules: []string{"to-gd"}}
		if _, err := w.Cutover(t.Context(), req, false); err != nil {
			t.Fatal(err)
		}
		w.away = true
		_, err := w.Undo(t.Context(), req)
		if err == nil || !strings.Contains(err.Error(), "gd-a can't be reached") || len(w.enabled()) > 0 {
			t.Errorf("%v; enabled: %q", err, w.enabled())
		}
		w.away = false
		if _, err := w.Undo(t.Context(), req); err != nil || len(w.enabled()) != 1 {
			t.Errorf("%v; enabled: %q", err, w.enabled())
		}
	})
}

// TestCutover_Refused: a refusal says what to do, and nothing has changed.
func TestCutover_Refused(t *testing.T) {
	for want, req := range map[string]Request{
		"It has: to-gd, web, os, rc":                        {Rules: []string{"nothing"}},
		"fanoutctl tree lists all sites":                    {Rules: []string{"to-gd"}, Sites: []string{"sz-a"}},
		"fanoutctl harbor cutover to-gd web --url " + hqURL: {Rules: []string{"to-gd"}},
		"use --yes": {Rules: []string{"rc"}},
	} {
		w := newWorld(t, toGD, harbortest.Rule{Name: "web", Repositories: "app/web"},
			harbortest.Rule{Name: "os", Repositories: "base/**"},
			harbortest.Rule{Name: "rc", Repositories: "tools/**", Tags: "*-rc"})
		_, err := w.Cutover(t.Context(), req, false)
		if problem := new(advice.Error); !errors.As(err, &problem) || !strings.Contains(problem.Hint, want) {
			t.Errorf("%v: got %#v, want the hint %q", req, err, want)
		}
		if len(w.enabled()) != 4 || len(w.steps)+len(w.notes) > 0 {
			t.Errorf("%v: enabled %q, steps %q, notes %q", req, w.enabled(), w.steps, w.notes)
		}
	}
}
