package agent

import (
	"fmt"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

var layerToDamage = registrytest.Bytes(1, 5000)

// startMastersToDamage starts balanced masters that have app/web:1 with layerToDamage.
func startMastersToDamage(t *testing.T) (a, b, w *site) {
	a, b, all := startBalancedMasters(t)
	a.waitDeliveredEverywhere("app/web:1", a.push("app/web:1", registrytest.NewImage(1, layerToDamage)))
	return a, b, all["hq-w"]
}

// cutLayer damages layerToDamage, and lets the agent find that.
func (s *site) cutLayer() {
	s.t.Helper()
	s.faulty.DamageFile(registry.DigestOf(layerToDamage), layerToDamage[:100])
	must(s.t, checkContains(fmt.Sprint(s.differences(&adminv1.VerifyRequest{})), "wrong-bytes"))
}

func TestBalancer_DamagedLayer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startMastersToDamage(t)
		b.cutLayer()
		b.waitWithdrawn(5*time.Second, "damaged layer", "verify hq-b --repair")

		b.stop()
		b.start()
		b.waitReady()
		for range 150 {
			a.requireStaysOffered(time.Second)
			if _, err := b.get(balancerReady); err == nil {
				t.Fatal("hq-b is offered")
			}
		}
		must(t, checkContains(a.groups()["hq"].String(), "sends it no clients: the registry has a damaged layer"))

		b.faulty.RemoveFile(registry.DigestOf(layerToDamage))
		b.differences(&adminv1.VerifyRequest{Repair: true})
		time.Sleep(3 * time.Second)
		b.requireStaysOffered(10 * time.Second)
	})
}

// Nothing repairs a layer that no image needs.
func TestBalancer_DamagedImageIsDeleted(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startMastersToDamage(t)
		b.cutLayer()
		b.waitWithdrawn(5*time.Second, "damaged layer")
		a.unpublish("app/web:1")
		b.waitOffered()
	})
}

func TestBalancer_BothDamaged(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		a, b, _ := startMastersToDamage(t)
		b.cutLayer()
		a.cutLayer()
		for range 80 {
			_, errA := a.get(balancerReady)
			_, errB := b.get(balancerReady)
			if errA != nil && errB != nil {
				t.Fatal("no master is offered")
			}
			time.Sleep(100 * time.Millisecond)
		}
		a.requireStaysOffered(20 * time.Second)
		b.requireStaysOffered(20 * time.Second)
	})
}

// A damaged master stands in for one that is away, until that one has all that it has missed.
func TestBalancer_DamagedMasterStandsIn(t *testing.T) {
	for name, begin := range masterOutages {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				a, b, w := startMastersToDamage(t)
				b.cutLayer()
				b.waitWithdrawn(5*time.Second, "damaged layer")

				end := begin(a, b, w)
				within(t, 20*time.Second, "hq-b is offered", func() error { _, err := b.get(balancerReady); return err })
				b.requireStaysOffered(status.OfflineAfter + 5*time.Second)
				a.waitWithdrawn(time.Second)
				b.linkTo(a).Shape(32<<10, time.Millisecond)
				missed := b.push("app/web:2", image(mib/2, 1))
				b.requireStaysOffered(5 * time.Second)

				end()
				a.waitOffered()
				if a.faulty.Tag("app/web", "2") != missed {
					t.Error("hq-a is offered without the image that it has missed")
				}
				b.waitWithdrawn(10*time.Second, "damaged layer")
			})
		})
	}
}
