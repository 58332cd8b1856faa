package agent

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestBalancer_ReturningMaster: a master is withdrawn before commands skip it, and offered when it has what it missed.
func TestBalancer_ReturningMaster(t *testing.T) {
	for name, begin := range masterOutages {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				a, b, all := startBalancedMasters(t)
				end := begin(a, b, all["hq-w"])
				b.requireStaysOffered(balancerLease) // also during the election
				a.waitWithdrawn(time.Second)
				b.requireStaysOffered(status.OfflineAfter)
				b.linkTo(a).Shape(32<<10, time.Millisecond)
				missed := map[string]string{}
				for _, tag := range []string{"2", "live"} {
					missed[tag] = b.push("app/web:"+tag, image(mib/2, 1))
				}
				b.requireStaysOffered(5 * time.Second)

				end()
				a.waitOffered()
				for tag, digest := range missed {
					if has := a.faulty.Tag("app/web", tag); has != digest {
						t.Errorf("hq-a is offered with %q under %s, want %s", has, tag, digest)
					}
				}
			})
		})
	}
}

func TestBalancer_WipedRegistry(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		digest := a.push("app/web:2", image(mib/2, 1))
		b.waitServes("app/web:2", digest)
		b.requireStaysOffered(time.Minute)
		repair := b.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPut, "/app/web/"), Status: 500})
		b.faulty.Wipe()
		b.waitWithdrawn(time.Minute)
		for range missedTimeout/time.Minute + 2 { // two images fail, so the registry as a whole may be broken
			time.Sleep(time.Minute)
			b.waitWithdrawn(time.Second, "lacks images")
		}
		repair()
		b.waitOffered()
		b.requireIntact("app/web", digest)
	})
}

// TestBalancer_OrdinaryPushes: they withdraw no master, and do not keep one out that has what it missed.
func TestBalancer_OrdinaryPushes(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		a.linkTo(b).Shape(64<<10, time.Millisecond)
		a.push("app/web:2", image(mib, 1))
		b.requireStaysOffered(30 * time.Second)

		b.kill()
		missed := a.push("app/web:3", image(mib/2, 1))
		a.requireStaysOffered(status.OfflineAfter)
		b.start()
		b.waitReady()
		b.waitWithdrawn(time.Second)
		time.Sleep(3 * time.Second)
		a.push("app/model:1", image(8*mib, 1))
		b.waitOffered()
		b.requireIntact("app/web", missed)
		must(t, b.checkGone("app/model:1"))
	})
}

func TestBalancer_ImageThatIsNeverStored(t *testing.T) {
	const doubtful = missedTimeout + time.Minute
	for code, limit := range map[int]time.Duration{400: 30 * time.Second, 405: doubtful, 500: doubtful} {
		t.Run(fmt.Sprint(code), func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				a, b, _ := startBalancedMasters(t)
				b.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPut, "/app/odd/manifests/"), Status: code})
				a.push("app/odd:1", image(1<<10, 1))
				b.requireStaysOffered(30 * time.Second)

				b.kill()
				b.start()
				began := time.Now()
				b.waitOffered()
				if took := time.Since(began); took > limit {
					t.Errorf("hq-b was offered after %s", took)
				}
				b.requireStaysOffered(10 * time.Second)
			})
		})
	}
}

// TestBalancer_BothBehind: clients are served even if no master has everything, or accepts pushes.
func TestBalancer_BothBehind(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, all := startBalancedMasters(t)
		all["hq-w"].waitWithdrawn(time.Second, "witness")
		a.linkTo(b).Shape(32<<10, time.Millisecond)
		b.faulty.Stop()
		a.push("app/web:a", image(4*mib, 1))
		a.requireStaysOffered(status.OfflineAfter)
		a.faulty.Stop()
		b.faulty.Start()
		b.waitOffered()
		b.push("app/web:b", image(4*mib, 1))
		b.requireStaysOffered(status.OfflineAfter)
		a.faulty.Start()
		b.requireStaysOffered(time.Minute)
		must(t, errors.Join(a.checkGone("app/web:b"), b.checkGone("app/web:a")))

		a.setReadOnly(true)
		b.setReadOnly(true)
		b.requireStaysOffered(30 * time.Second)
	})
}

// TestBalancer_RegistryRefusesAllPushes: only Harbor says that it is read-only.
func TestBalancer_RegistryRefusesAllPushes(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		repair := b.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPost, "/blobs/uploads/"), Status: 405})
		digest := a.push("app/web:2", image(1<<10, 1))
		b.waitWithdrawn(10*time.Second, "read-only")
		repair()
		b.waitOffered()
		b.requireIntact("app/web", digest)
	})
}

// TestBalancer_OtherAgentRestarts: that does not send clients to a master that is behind.
func TestBalancer_OtherAgentRestarts(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		a.linkTo(b).Shape(32<<10, time.Millisecond)
		b.kill()
		a.push("app/web:live", image(4*mib, 1))
		a.requireStaysOffered(status.OfflineAfter)
		b.start()
		b.waitReady()
		for _, step := range []func(){a.stop, a.start} {
			step()
			for range 10 {
				time.Sleep(time.Second)
				if _, err := b.get(balancerReady); err == nil {
					t.Fatal("hq-b is offered")
				}
			}
		}
	})
}

func TestBalancer_UnnoticedRestore(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		h := startHarborPair(t)
		h.push(h.a, "shop/web:1")
		restore := h.a.faulty.Backup()
		digest := h.push(h.a, "shop/web:2")
		h.restoreUnnoticed(restore)
		h.a.waitWithdrawn(time.Minute, "has lost tags")
		_, err := h.b.admin.RestoreDeletions(t.Context(), &adminv1.RestoreDeletionsRequest{All: true})
		must(t, err)
		h.a.waitOffered()
		h.a.requireIntact("shop/web", digest)
	})
}

// TestBalancer_FullDisks: status says why a master gets no clients. A quota takes none out, and neither do two full disks.
func TestBalancer_FullDisks(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t)
		b.faulty.SetProject("other", harbortest.Project{Quota: 1})
		a.push("other/web:1", image(1<<10, 1))
		b.requireStaysOffered(30 * time.Second)

		b.faulty.FillDisk()
		within(t, 30*time.Second, "the tree has the reason", func() error {
			_, _ = b.get(balancerReady)
			return checkContains(a.groups()["hq"].String(), "sends it no clients: the disk of the registry is full")
		})
		a.faulty.FillDisk()
		a.requireStaysOffered(time.Minute)
	})
}

// TestBalancer_DeletedTag: a person deletes an image at one master, before its agent restarts or meanwhile.
func TestBalancer_DeletedTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		h := startHarborPair(t)
		digest := h.push(h.a, "shop/web:1")
		h.push(h.a, "shop/web:2")
		h.b.stop()
		h.b.faulty.RemoveManifest("shop/web", digest)
		h.b.start()
		h.awaitStatus(time.Minute, []string{"tags-lost"})
		h.b.waitOffered()

		h.b.faulty.CollectGarbage()
		time.Sleep(10 * time.Second)
		h.b.stop()
		h.b.start()
		h.b.waitOffered()
	})
}

// TestBalancer_SkippedDigests: a returning master gets the earlier images of a tag, except for those that are gone on purpose.
func TestBalancer_SkippedDigests(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
		b.kill()
		var builds []string
		for range 4 {
			builds = append(builds, a.push("app/web:live", image(1<<10, 1)))
			a.publishSkippingOffline("app/web:live", builds[len(builds)-1], "gd-a")
		}
		_, err := a.admin.Purge(t.Context(), &adminv1.PurgeRequest{Ref: catalog.PinRef("app/web", builds[0]).String()})
		must(t, err)
		a.faulty.RemoveManifest("app/web", builds[1])
		b.start()
		b.waitOffered()
		for i, digest := range builds {
			if _, has := b.faulty.Content("app/web", digest); has != (i >= 2) {
				t.Errorf("hq-b has build %d: %v", i, has)
			}
		}
	})
}

// TestBalancer_SkippedDigestBehindAnOlderOne: the history names the master's own image before the one that it has missed.
func TestBalancer_SkippedDigestBehindAnOlderOne(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const ref = "app/web:live"
		a, b, all := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
		push := func(img registrytest.Image) string {
			digest := a.push(ref, img)
			all["gd-a"].waitServes(ref, digest)
			return digest
		}
		own := image(1<<10, 1)
		a.waitDeliveredEverywhere(ref, push(own))
		b.kill()
		missed := push(image(1<<10, 1))
		push(own)
		last := push(image(1<<10, 1))
		b.start()
		b.waitServes(ref, last)
		b.requireIntact("app/web", missed)
	})
}

// TestBalancer_SkippedDigestsComeLater: the other master is down at the return, and this one restarts before it is back.
func TestBalancer_SkippedDigestsComeLater(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, all := startBalancedMasters(t, spec{name: "gd-a", group: "hq/gd"})
		b.kill()
		first := a.push("app/web:live", image(1<<10, 1))
		all["gd-a"].waitServes("app/web:live", first)
		last := a.push("app/web:live", image(1<<10, 1))
		all["gd-a"].waitServes("app/web:live", last)
		a.kill()
		b.start()
		b.waitServes("app/web:live", last)
		b.stop()
		b.start()
		time.Sleep(time.Minute)
		a.start()
		time.Sleep(time.Minute)
		b.requireIntact("app/web", first)
	})
}
