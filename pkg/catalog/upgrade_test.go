package catalog_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var upgradeRef = catalog.Ref{Repository: upgraderef.Repository, Tag: upgraderef.Tag}

// upgrade starts the upgrade to a build: to one group, to all others, and then to headquarters.
func (p *product) upgrade(id string, build int) error {
	p.clock++
	plan := &catalogv1.Plan{AllGroups: true}
	for i, groups := range [][]string{planned[1:2], planned[2:], planned[:1]} {
		plan.Waves = append(plan.Waves, &catalogv1.Wave{
			Name:          fmt.Sprint("w", i),
			Groups:        slices.Clone(groups),
			MaxConcurrent: 9,
			OnFailure:     catalog.OnFailurePause,
			OnOffline:     catalog.OnOfflineSkip,
		})
	}
	r := &catalogv1.Rollout{Id: id, Items: []*catalogv1.RolloutItem{p.item(build, upgradeRef)}, Plan: plan}
	return p.apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r}}})
}

// finalBuild returns the number of the build that is final, or 0.
func (p *product) finalBuild() int {
	rec, _ := p.m.Snapshot().Get(upgradeRef)
	return p.images[catalog.TagDigest(rec)]
}

func (p *product) requireError(err error, want string) {
	p.t.Helper()
	if !strings.Contains(fmt.Sprint(err), want) {
		p.t.Fatalf("got %v, want %s", err, want)
	}
}

const noError = "<nil>"

// TestUpgrade_FinalOnlyByAgeOrCommand: whatever people do, a build becomes final only seven days after its success or
// on command, and until then it can be rolled back and no other build starts.
func TestUpgrade_FinalOnlyByAgeOrCommand(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newProduct(t)
		p.requireError(p.upgrade("u0", 1), noError)
		last := "u0"
		mayBeFinal := false

		for i := range rapid.IntRange(1, 20).Draw(t, "steps") {
			switch rapid.IntRange(0, 6).Draw(t, "kind") {
			case 0:
				if id := fmt.Sprint("u", i+1); p.upgrade(id, 1) == nil {
					last = id
				}
			case 1:
				group := rapid.SampledFrom(planned).Draw(t, "skipped")
				steer := &catalogv1.SteerRollout{Id: last, Verb: catalog.SteerSkip, Group: group}
				_ = p.apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: steer}})
			case 2:
				_ = p.steer(last, catalog.SteerAbort)
			case 3:
				mayBeFinal = p.steer(last, catalog.SteerFinalize) == nil || mayBeFinal
			case 4:
				p.clock += int64(rapid.SampledFrom([]time.Duration{time.Hour, 4 * 24 * time.Hour}).Draw(t, "time").Seconds())
			case 5:
				p.finish()
			}
			p.observe(last, nil)

			r := p.m.Snapshot().Rollout(last)
			age := time.Unix(p.clock, 0).Sub(r.GetEnded().AsTime())
			mayBeFinal = mayBeFinal || (r.GetPhase() == catalog.RolloutSucceeded && age >= upgraderef.FinalAfter)
			if isFinal := p.finalBuild() == 1; isFinal != mayBeFinal {
				t.Fatalf("final: %v, want %v\n%s", isFinal, mayBeFinal, p.records())
			}
			if mayBeFinal {
				p.requireError(p.steer(last, catalog.SteerRollback), "its upgrade is final")
				p.requireError(p.upgrade("next", 2), noError)
				return
			}
		}

		// The refusal names the rollout that must go back, until none is left.
		for range 20 {
			err := p.upgrade("next", 2)
			if err == nil {
				break
			}
			id := strings.Fields(strings.SplitN(err.Error(), "the upgrade of rollout ", 2)[1])[0]
			p.requireError(p.steer(id, catalog.SteerRollback), noError)
			p.finish()
		}
		rec, _ := p.m.Snapshot().Get(upgradeRef)
		for _, group := range planned {
			if digest := catalog.ShownBy(rec, group); digest != "" || p.m.Snapshot().Rollout("next") == nil {
				t.Fatalf("%s runs build %d, or the next one has not started\n%s", group, p.images[digest], p.records())
			}
		}
	})
}

// TestUpgrade_OutlastsOtherRollouts: a busy day does not make an upgrade final.
func TestUpgrade_OutlastsOtherRollouts(t *testing.T) {
	var once bool
	rapid.Check(t, func(t *rapid.T) {
		if once {
			return // Nothing is drawn, and a run is slow.
		}
		p := newProduct(t)
		p.requireError(p.upgrade("upgrade", 1), noError)
		p.finish()
		for i := range 110 {
			p.promote(fmt.Sprint("r", i), "", p.item(i+1, services[0]))
			p.finish()
		}
		p.requireError(p.steer("upgrade", catalog.SteerRollback), noError)

		push := &catalogv1.Publish{Repository: upgraderef.Repository, Tag: upgraderef.Tag, Group: "hq", Target: p.image(2, upgradeRef)}
		p.requireError(p.apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: push}}), "only a rollout changes it")
		once = true
	})
}
