package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Two hops down, on links of 10 Mbit/s, nothing waits for a backlog in the same repository that has more refs than there
// are workers and places.
func TestHotfixOvertakesBacklog(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const rate, fixSize, backlog = 10_000_000 / 8, 256 << 10, 40
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "sz-a", group: "hq/gd/sz", fake: true})
		hq, sz, link := sites["hq-a"], sites["sz-a"], sites["hq-a"].linkTo(sites["gd-a"])
		link.Shape(rate, 25*time.Millisecond)
		sites["gd-a"].linkTo(sz).Shape(rate, 25*time.Millisecond)
		good, bad := hq.push("app/web:stable", image(1<<10, 1)), hq.push("app/web:bad", image(1<<10, 1))
		hq.waitDeliveredEverywhere("app/web:stable", good)
		hq.waitDeliveredEverywhere("app/web:bad", bad)
		there := func() (forward, back time.Duration) {
			var p startedRollout
			forward = sz.timeUntilServed("app/web:stable", bad, func() { p = hq.promoteToStable(false, "app/web:bad") })
			back = sz.timeUntilServed("app/web:stable", good, func() { p.steer("rollback") })
			p.waitUntil("the end", func(r *catalogv1.Rollout) error { return checkContains(r.GetPhase(), catalog.RolloutRolledBack) })
			return forward, back
		}
		idleForward, idleBack := there()

		link.Cut()
		var last string
		for n := range backlog {
			last = hq.push(fmt.Sprint("app/web:1.", n), image(400<<10, 1))
		}
		time.Sleep(time.Minute)
		link.Heal()
		sz.waitServes("app/web:1.0", hq.digestOf("app/web:1.0"))

		fix := image(fixSize, 1)
		took := sz.timeUntilServed("app/web:fix", fix.Manifest.Digest, func() { hq.push("app/web:fix", fix) })
		if most := 2*time.Second + fixSize*time.Second/rate; took > most {
			t.Errorf("the fix took %v, want at most %v", took, most)
		}
		forward, back := there()
		// Each message waits for the content that a link has queued, and a wave waits for reports.
		if back > idleBack+500*time.Millisecond || forward > 2*time.Second {
			t.Errorf("a promotion and a rollback took %v and %v, but %v and %v on idle links", forward, back, idleForward, idleBack)
		}
		deletion := sz.timeUntilServed("app/web:bad", "", func() { hq.unpublish("app/web:bad") })
		latest := fmt.Sprint("app/web:1.", backlog-1)
		raised := sz.timeUntilServed(latest, last, func() {
			all, err := hq.publish(&adminv1.PublishRequest{Ref: latest, Urgent: true})
			must(t, err)
			must(t, checkContains(all[0].GetMessage(), "it is urgent until "))
			if !all[0].GetUrgent() {
				t.Error("only the message says that the image is urgent")
			}
		})
		if deletion > time.Second || raised > 3*time.Second {
			t.Errorf("a deletion took %v, and an image of the backlog that became urgent %v", deletion, raised)
		}
		t.Logf("fix %v, promotion %v (idle %v), rollback %v (idle %v), deletion %v, urgent %v",
			took, forward, idleForward, back, idleBack, deletion, raised)
		waiting := fmt.Sprint("app/web:1.", backlog-2)
		hq.waitRefStatus(waiting, "sz-a", func(w view.Site) error {
			if w.BytesLeft < 400<<10 {
				return errors.New("its bytes are not known")
			}
			return inState("waiting", "other images are fetched first")(w)
		})
	})
}

// On a link on which 1 MiB takes a minute, a new record does not wait for the delivery of its ref's earlier one.
func TestNewRecordEndsADelivery(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		link := hq.linkTo(gd)
		link.Shape(16<<10, time.Millisecond)
		large := func(ref string) {
			hq.push(ref, image(mib, 1))
			time.Sleep(5 * time.Second)
			hq.waitRefStatus(ref, "gd-a", inState("delivering"))
		}
		soon := func(what, ref, digest string, change func()) {
			t.Helper()
			if took := gd.timeUntilServed(ref, digest, change); took > 10*time.Second {
				t.Errorf("%s took %v", what, took)
			}
		}
		small := func(ref string) string {
			digest := hq.push(ref, image(1<<10, 1))
			hq.waitDeliveredEverywhere(ref, digest)
			return digest
		}
		small("app/web:latest")
		good := small("prod/web:stable")
		small("prod/api:stable")
		small("prod/web:2")
		bad := small("prod/api:2")

		link.Cut()
		hq.push("app/web:latest", image(mib, 1))
		time.Sleep(time.Minute)
		link.Heal()
		hq.waitRefStatus("app/web:latest", "gd-a", inState("delivering"))
		fix := image(1<<10, 1)
		soon("a push over the backlog", "app/web:latest", fix.Manifest.Digest, func() { hq.push("app/web:latest", fix) })

		large("app/web:latest")
		fix = image(1<<10, 1)
		soon("a smaller push", "app/web:latest", fix.Manifest.Digest, func() { hq.push("app/web:latest", fix) })

		// An urgent push does not wait although it is no smaller. The two together would take more than a minute.
		hq.push("app/web:latest", image(640<<10, 1))
		time.Sleep(5 * time.Second)
		gd.timeUntilServed("app/web:latest", hq.push("app/web:latest", image(640<<10, 1)), func() {
			_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:latest", Urgent: true})
			must(t, err)
		})

		large("app/web:latest")
		soon("a deletion", "app/web:latest", "", func() { hq.unpublish("app/web:latest") })

		hq.setStagedPolicy()
		p := hq.promoteToStable(true, "prod/web:2", "prod/api:2")
		p.waitPhase(catalog.RolloutSucceeded, 1)
		gd.waitServes("prod/api:stable", bad)
		time.Sleep(time.Minute)
		large("prod/web:stable")
		isUrgent := func() bool {
			doc, err := hq.admin.Describe(t.Context(), &adminv1.DescribeRequest{Name: "prod/web:stable"})
			must(t, err)
			return strings.Contains(strings.Join(doc.GetNotes(), " "), "it is urgent until ")
		}
		before := isUrgent()
		soon("a rollback of two tags", "prod/web:stable", good, func() { p.steer("rollback") })
		if before || !isUrgent() {
			t.Errorf("the staged push is urgent: %v; the rollback is: %v", before, isUrgent())
		}
	})
}

// While a budget stops all content, more pushes and rollouts wait than there are places. Other work goes on in their
// repository, and they continue when the budget allows it.
func TestStoppedLinkHoldsUpOnlyContent(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		good, bad := hq.push("app/web:stable", image(1<<10, 1)), hq.push("app/web:bad", image(1<<10, 1))
		hq.waitDeliveredEverywhere("app/web:stable", good)
		hq.waitDeliveredEverywhere("app/web:bad", bad)
		hq.applyBudget(`{groups: [hq/gd], link: [{rate: 0}]}`, gd)
		var last string
		for n := range 20 {
			ref := fmt.Sprint("app/web:1.", n)
			if last = hq.push(ref, image(1<<10, 1)); n < 10 {
				hq.promote(ref, fmt.Sprint("beta", n), "{name: all, groups: [hq/gd]}")
			}
		}
		time.Sleep(time.Minute)
		must(t, gd.checkGone("app/web:1.0"))
		var p startedRollout
		took := gd.timeUntilServed("app/web:stable", bad, func() { p = hq.promoteToStable(false, "app/web:bad") }) +
			gd.timeUntilServed("app/web:stable", good, func() { p.steer("rollback") }) +
			gd.timeUntilServed("app/web:bad", "", func() { hq.unpublish("app/web:bad") })
		if took > 3*time.Second {
			t.Errorf("a promotion, a rollback and a deletion took %v", took)
		}
		hq.applyBudget(`{groups: [hq/gd], link: [{rate: 1Mbps}]}`)
		gd.waitServes("app/web:1.19", last)
		gd.waitServes("app/web:beta9", hq.digestOf("app/web:1.9"))
	})
}

// A set of tags whose content the registry has lost waits for the link, and another set moves meanwhile.
func TestSetsDoNotWaitForEachOthersContent(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		lost, digests := image(256<<10, 1), map[string]string{}
		hq.waitDeliveredEverywhere("a/web:stable", hq.push("a/web:stable", lost))
		for _, ref := range []string{"a/api:stable", "a/web:2", "a/api:2", "b/web:2", "b/api:2"} {
			digests[ref] = hq.push(ref, image(1<<10, 1))
			hq.waitDeliveredEverywhere(ref, digests[ref])
		}
		p := hq.promoteToStable(false, "a/web:2", "a/api:2")
		p.waitPhase(catalog.RolloutSucceeded, 1)
		for _, b := range lost.Blobs {
			gd.faulty.RemoveBlob("a/web", registry.DigestOf(b))
		}
		hq.linkTo(gd).Shape(8<<10, time.Millisecond)
		p.steer("rollback")
		time.Sleep(3 * time.Second)
		took := gd.timeUntilServed("b/web:stable", digests["b/web:2"], func() { hq.promoteToStable(false, "b/web:2", "b/api:2") })
		if took > 15*time.Second || gd.faulty.Tag("a/api", "stable") != digests["a/api:2"] {
			t.Errorf("the other set took %v, and the registry shows %v", took, gd.faulty.Tags())
		}
		gd.waitServes("a/web:stable", lost.Manifest.Digest)
		gd.waitServes("a/api:stable", digests["a/api:stable"])
	})
}
