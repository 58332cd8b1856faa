package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestGroupConfigs: groups follow headquarters without a restart, except in what their own files set. One that joins later
// gets nothing else, and neither does its province.
func TestGroupConfigs(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := prepareSites(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "sz-b", group: "hq/gd/sz", extra: "subscribe: {keep: 0}\n"},
			spec{name: "gz-a", group: "hq/gd/gz", extra: "subscribe: {keep: 3}\nlabels: {tier: big}\n"},
			spec{name: "late", group: "hq/gd/late"})
		hq, gd, sz, gz, late := sites["hq-a"], sites["gd-a"], sites["sz-b"], sites["gz-a"], sites["late"]
		for _, name := range []string{"hq-a", "gd-a", "sz-a", "sz-b", "gz-a"} {
			sites[name].start()
		}
		hq.waitReady()
		digests := map[string]string{}
		for _, ref := range []string{"shop/web:1", "shop/web:2", "shop/web:3", "lab/tool:1"} {
			digests[ref] = hq.push(ref, image(1000, 1))
			sz.waitServes(ref, digests[ref])
			gz.waitServes(ref, digests[ref])
		}
		time.Sleep(10 * time.Second) // headquarters hears of all groups

		const below = "{groups: ['hq/**'], labels: {tier: any, zone: south}, subscribe: {repositories: ['shop/**', 'shpo/**']}}"
		must(t, checkContains(hq.applyGroups(false, "{groups: [hq/gd/sz], displayName: 深圳}",
			"{groups: ['hq/*/*'], labels: {tier: city}, subscribe: {keep: 1}, drift: {deleted: report}}", below),
			"Group g2: shpo/** matches no repository", "Group g1: these groups override subscribe.keep in their own configuration: hq/gd/gz",
			"hq/gd/sz will:\n  remove up to 2 tags\n  stop following 1 tag"))
		sz.waitGone("shop/web:1", "shop/web:2")
		hq.waitDescription("hq/gd/sz", "Display name: 深圳", "State: synced", "labels.tier city Group g1", "labels.zone south Group g2",
			"subscribe.keep 1 Group g1", "drift.changed repair default", "Labels: tier=city, zone=south")
		hq.waitDescription("hq/gd/gz", "subscribe.keep 3 own file, overrides Group g1", "Labels: tier=big, zone=south")
		hq.waitDescription("hq/gd", "Subscription: shop/**, shpo/** ")
		hq.waitDescription("hq", "labels.tier any Group g2", "subscribe.repositories ** default")

		// A new member gets no key that headquarters sets.
		added, err := sz.admin.AddMember(t.Context(), &adminv1.AddMemberRequest{Site: "sz-a", RaftAddress: sites["sz-a"].addr(7400), Again: true})
		if s := added.GetSettings(); err != nil || s.GetSubscribe().GetKeep() != 0 || len(s.GetLabels()) > 0 {
			t.Errorf("a new member gets %v: %v", s, err)
		}

		time.Sleep(10 * time.Second) // the province attaches again
		hq.push("lab/tool:2", image(1000, 1))
		gd.linkTo(late).Shape(1<<20, 400*time.Millisecond)
		late.start()
		late.waitServes("shop/web:3", digests["shop/web:3"])
		time.Sleep(time.Minute)
		must(t, errors.Join(late.checkGone("shop/web:2"), late.checkGone("lab/tool:1"), gd.checkGone("lab/tool:2"), sz.checkGone("lab/tool:2")))
		if n, _ := late.metric(`fanout_transfer_received_bytes_total{source="upstream"}`); n == 0 || n > 1500 {
			t.Errorf("the new group has fetched %v bytes for one image", n)
		}
		sz.waitServes("lab/tool:1", digests["lab/tool:1"])
		gz.waitServes("shop/web:1", digests["shop/web:1"])

		must(t, checkContains(hq.applyGroups(false, below), "will each:\n  fetch 2 tags, up to 2."))
		sz.waitServes("shop/web:1", digests["shop/web:1"])
		hq.applyGroups(false)
		late.waitServes("lab/tool:1", digests["lab/tool:1"])
		hq.waitSiteState("sz-b", "synced")
	})
}

// TestGroupConfigsThatRemoveMuch: the groups wait, until one approval reaches them all. It does not cover their own files.
func TestGroupConfigsThatRemoveMuch(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "a", group: "hq/a", extra: "subscribe: {}\n"},
			spec{name: "away", group: "hq/away"})
		hq, a, away := sites["hq-a"], sites["a"], sites["away"]
		digests := map[string]string{}
		for i := range 12 {
			ref := fmt.Sprint("shop/web:", i)
			digests[ref] = hq.push(ref, image(100, 1))
			hq.waitDeliveredEverywhere(ref, digests[ref])
		}
		time.Sleep(10 * time.Second)
		away.stop()
		const spec = "{groups: ['hq/*'], subscribe: {keep: 2}}"
		must(t, checkContains(hq.applyGroups(false, spec), "hq/a, hq/away will each:\n  remove up to 10 tags\n  But the changed subscription waits"))
		hq.waitSiteState("a", "degraded", "would remove 10 tags")
		a.restartWith("", "")
		time.Sleep(3 * time.Minute)
		a.waitServes("shop/web:0", digests["shop/web:0"])

		// The repositories wait, too. So a mistake in them hides nothing that its correction would then remove.
		must(t, checkContains(hq.applyGroups(false, "{groups: ['hq/*'], subscribe: {keep: 2, repositories: ['shpo/**'], exclude: [shop], "+
			"tags: {exclude: ['v.*']}}}"), "shop matches no repository", "v.* is read as a pattern"))
		time.Sleep(3 * time.Minute)
		hq.applyGroups(false, spec)
		time.Sleep(3 * time.Minute)
		a.waitServes("shop/web:0", digests["shop/web:0"])

		// A group waits also if its own file hands the key over.
		resubscribe("{keep: 50}", a)
		hq.waitSiteState("a", "synced")
		resubscribe("{}", a)
		hq.waitSiteState("a", "degraded", "would remove 10 tags")

		hq.applyGroups(true, spec)
		away.start()
		for _, s := range []*site{a, away} {
			s.waitGone("shop/web:0", "shop/web:9")
			hq.waitSiteState(s.name, "synced")
		}

		resubscribe("{tags: {include: [none]}}", a)
		hq.waitSiteState("a", "degraded", "would remove all tags of")
		time.Sleep(3 * time.Minute)
		a.waitServes("shop/web:11", digests["shop/web:11"])
	})
}

// TestGroupConfigsBeyondAGrant: a document gives a group nothing that it may not read.
func TestGroupConfigsBeyondAGrant(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "a", group: "hq/a"})
		hq, a := sites["hq-a"], sites["a"]
		_, err := hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true, Access: &catalogv1.Access{
			Grants: []*catalogv1.Grant{{Groups: []string{"hq/a"}, Repositories: []string{"shop/**"}}}}})
		must(t, err)
		hq.waitDescription("hq/a", "Settings")
		time.Sleep(10 * time.Second)
		hq.push("secret/keys:1", image(100, 1))
		said := hq.applyGroups(false, "{groups: [hq/a], subscribe: {repositories: ['shop/**', 'secret/**']}}")
		if err := checkContains(said, "no grant lets these groups read secret/**"); err != nil || strings.Contains(said, "fetch") {
			t.Errorf("the check says %q", said)
		}
		a.waitServes("shop/web:1", hq.push("shop/web:1", image(100, 1)))
		time.Sleep(time.Minute)
		must(t, a.checkGone("secret/keys:1"))

		_, err = hq.admin.SetGroupConfigs(t.Context(), &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{
			Configs: []*catalogv1.GroupConfig{{Name: "g", Groups: []string{"guangdong/*"}}}}})
		must(t, checkContains(fmt.Sprint(err), "InvalidArgument", "Group g: groups:"))
	})
}
