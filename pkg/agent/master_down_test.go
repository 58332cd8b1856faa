package agent

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

func TestMasterDown_Pipelines(t *testing.T) {
	for name, begin := range masterOutages {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				a, b, all := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
				a.publishSkippingOffline("app/web:1", a.push("app/web:1", image(1<<10, 1)))
				begin(a, b, all["hq-w"], all["gd-a"])
				b.requireStaysOffered(5 * time.Second)
				asked := b
				if name != "machine" && name != "network" {
					asked = a // its agent is the pipeline's first address, and still answers
				}
				for _, ref := range []string{"app/web:2", "app/web:live"} {
					asked.publishSkippingOffline(ref, b.push(ref, image(1<<10, 1)), "gd-a")
				}
				rollout := asked.promote("app/web:2", "stable", "{name: all, groups: ['**']}")
				rollout.waitEnded(catalog.RolloutSucceeded)
				rollout.waitGroupPhase("hq", catalog.GroupOffline, "hq-a")
			})
		})
	}
}

// TestMasterDown_CopyBelowIsDurable: an acknowledged image survives the loss of the only master that had it.
func TestMasterDown_CopyBelowIsDurable(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {exclude: [city/**]}\n"},
			spec{name: "hn-w", group: "hq/hn", extra: witness},
			spec{name: "cs-a", group: "hq/hn/cs", extra: "subscribe: {repositories: [city/**]}\n"})
		a.setStagedPolicy()
		b.kill()
		digests := map[string]string{}
		for ref, below := range map[string]string{"app/web:2": "gd-a", "prod/web:2": "gd-a", "city/web:2": "cs-a"} {
			digests[ref] = a.push(ref, image(1<<10, 2))
			a.publishSkippingOffline(ref, digests[ref], below)
		}
		a.kill()
		a.faulty.Wipe()
		must(t, os.RemoveAll(filepath.Join(a.dir, "data")))
		b.start()
		for ref, digest := range digests {
			b.waitServes(ref, digest)
		}
	})
}

func TestMasterDown_TooFewCopies(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, all := startBalancedMasters(t,
			spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {repositories: [app/**], platforms: [linux/amd64]}\n"},
			spec{name: "hn-a", group: "hq/hn", extra: "subscribe: {keep: 3}\n"})
		skipping := func(ref string) *adminv1.PublishRequest {
			return &adminv1.PublishRequest{Ref: ref, Wait: true, Goal: &adminv1.WaitGoal{SkipOffline: true}}
		}

		// A master that only refuses the image is not replaced.
		b.rejectTag("refused")
		a.push("app/web:refused", image(1<<10, 1))
		a.publishKeepsWaiting(skipping("app/web:refused"))

		b.kill()
		time.Sleep(2 * status.OfflineAfter)
		img := image(1<<10, 1)
		a.push("app/web:2", img)
		a.publishKeepsWaiting(&adminv1.PublishRequest{Ref: "app/web:2"}, "hq-b", "--wait --skip-offline")
		a.publishAndRequireSites("app/web:2", &adminv1.WaitGoal{SkipOffline: true, MinPercent: 95}, false, 3, 1)

		a.pushIndex("app/web", "platforms", img.Manifest)
		a.push("other/web:1", image(1<<10, 1))
		for _, ref := range []string{"app/web:platforms", "other/web:1"} {
			began := time.Now()
			_, err := a.publish(skipping(ref))
			must(t, checkContains(fmt.Sprint(err), "hq-b", "no site below", "lower publish.copies"))
			if took := time.Since(began); took > 5*time.Second {
				t.Errorf("%s failed only after %s", ref, took)
			}
		}

		all["gd-a"].kill()
		a.push("app/web:3", image(1<<10, 1))
		a.publishKeepsWaiting(skipping("app/web:3"), "waits until a site below")

		// The advice works while the master is down.
		for _, s := range []*site{a, all["hq-w"]} {
			s.restartWith("dataDir:", "publish: {copies: 1}\ndataDir:")
			s.waitReady()
		}
		a.publishAndRequireCopies("other/web:1", 1)
	})
}

// TestPublish_PushAtOtherMaster: behind a load balancer, the member that is asked may still have the previous image.
func TestPublish_PushAtOtherMaster(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := threeMembers(t, spec{fake: true, extra: "sweep: {interval: 1h}\n"})
		for range 2 {
			digest := b.push("app/web:live", image(1<<10, 1))
			all, err := a.publish(&adminv1.PublishRequest{Ref: "app/web:live", Wait: true})
			must(t, err)
			if got := all[len(all)-1].GetDigest(); got != digest {
				t.Fatalf("%s was confirmed, want %s", got, digest)
			}
		}
	})
}

// TestMasterDown_EarlierPushes: a version from before the outage is used, but a moving tag may have a lost push.
func TestMasterDown_EarlierPushes(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
		for _, ref := range []string{"app/web:1", "app/web:live"} {
			a.publishSkippingOffline(ref, b.push(ref, image(1<<10, 1)))
		}
		time.Sleep(2 * time.Minute)
		b.kill()
		b.push("app/web:live", image(1<<10, 1))

		publish := func(ref string, failover bool) error {
			goal := &adminv1.WaitGoal{SkipOffline: true}
			_, err := a.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: goal, Failover: failover})
			return err
		}
		promote := func(ref string, skipOffline bool) error {
			req := &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "stable", SkipOffline: skipOffline}
			_, err := a.admin.StartRollout(t.Context(), req)
			return err
		}
		for _, err := range []error{
			publish("app/web:live", false), publish("app/web:live", true), promote("app/web:live", true), promote("app/web:1", false),
		} {
			must(t, checkContains(fmt.Sprint(err), "hq-b can't say whether a newer"))
		}
		must(t, publish("app/web:1", false))
		must(t, publish("app/web:1", true))
		must(t, promote("app/web:1", true))
	})
}

func TestMasterDown_FullDiskWithoutBalancer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startMasters(t, spec{fake: true, webhooks: true})
		m.push(m.a, "app/web:1")
		m.waitSettled()
		isLayer := func(r *http.Request) bool { return world.NeedsSpace(r) && r.ContentLength > mib/2 } // a little is left
		free := m.b.faulty.AddFault(harbortest.Fault{Match: isLayer, Status: 500, ContentType: "application/json", Body: world.NoSpace})
		m.pushed["app/web:2"] = m.a.push("app/web:2", image(mib, 1))
		m.a.publishSkippingOffline("app/web:2", m.pushed["app/web:2"], "gd-a")
		free()
		m.waitSettled()
	})
}

// TestPublish_WaitsForRestartingAgent: a registry takes a push while its agent is away.
func TestPublish_WaitsForRestartingAgent(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
		for _, exact := range []bool{false, true} {
			for _, ref := range []string{fmt.Sprint("app/web:", exact), "app/web:live"} {
				b.waitServes("app/web:live", a.push("app/web:live", image(1<<10, 1)))
				time.Sleep(5 * time.Second)
				b.stop()
				digest := b.push(ref, image(1<<10, 1))
				req := &adminv1.PublishRequest{Ref: ref, Wait: true, Goal: &adminv1.WaitGoal{SkipOffline: true}}
				if exact {
					req.Ref, req.ExactRef = "", ref+"@"+digest
				}
				var job sync.WaitGroup
				job.Go(func() {
					if all, err := a.publish(req); err != nil || all[len(all)-1].GetDigest() != digest {
						t.Errorf("%v: %v, %v", req, all, err)
					}
				})
				time.Sleep(20 * time.Second)
				b.start()
				job.Wait()
			}
		}
		b.stop()
		_, err := a.publish(&adminv1.PublishRequest{Ref: "app/web:never"})
		must(t, checkContains(fmt.Sprint(err), "hq-b can't be asked"))
	})
}

// TestPublish_PushWithoutWebhook: the master of the push lacks the build before it, and only Harbor's API has the time.
func TestPublish_PushWithoutWebhook(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		b.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
		b.faulty.StopJobs()
		repair := b.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPost, "/app/web/"), Status: 500})
		a.push("app/web:live", image(1<<10, 1))
		time.Sleep(25 * time.Second)
		repair()
		newest := b.push("app/web:live", image(1<<10, 1))
		_, err := a.publish(&adminv1.PublishRequest{ExactRef: "app/web:live@" + newest})
		must(t, err)
		a.waitServes("app/web:live", newest)
	})
}
