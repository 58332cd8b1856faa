package agent

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestSubscriptionThatRemovesALiveReleaseWaits: the earlier setting stays active, also after a restart, until the file
// is corrected or a person allows the change.
func TestSubscriptionThatRemovesALiveReleaseWaits(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "a", group: "hq/sz", extra: "subscribe: {keep: 2}\n"},
			spec{name: "b", group: "hq/sz", extra: "subscribe: {keep: 2}\n"})
		hq, a, b := sites["hq-a"], sites["a"], sites["b"]
		a.waitServes("app/web:v1", hq.push("app/web:v1", image(100, 1)))
		hq.setStagedPolicy()
		live := hq.push("prod/web:v1", image(100, 1))
		hq.promote("prod/web:v1@"+live, "live", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)

		const mistake = "{keep: 2, tags: {include: ['v*']}}"
		resubscribe(mistake, a, b)
		hq.waitSiteState("a", "degraded", "would remove the live release prod/web:live")
		hq.requireProblem(cause.SubscriptionWaits, view.SeverityDecision, a.group)
		resubscribe(mistake, a, b)
		hq.push("app/web:v2", image(100, 1))
		b.waitServes("app/web:v3", hq.push("app/web:v3", image(100, 1)))
		eventually(t, "keep still trims", func() error { return b.checkGone("app/web:v1") })
		time.Sleep(3 * time.Minute)
		a.waitServes("prod/web:live", live)
		b.waitServes("prod/web:live", live)

		why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "prod/web:live", Site: "b"})
		must(t, errors.Join(err, checkContains(why.String(), "the changed subscription waits for approval")))

		resubscribe("{keep: 2}", a, b)
		hq.waitSiteState("a", "synced")

		resubscribe(mistake, a, b)
		for group, want := range map[string]string{"": "hq/sz", "hq/sz": `ref:"prod/web:live"`} {
			eventually(t, "the change is listed", func() error {
				list, err := hq.admin.Deletions(t.Context(), &adminv1.DeletionsRequest{Group: group})
				return errors.Join(err, checkContains(list.String(), want, "deletions allow --group hq/sz"))
			})
		}
		// What is allowed for headquarters says nothing about the groups below.
		if r, err := hq.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{All: true}); err != nil || r.GetSettled() != 0 {
			t.Fatalf("allow --all at headquarters: %v, %v", r, err)
		}
		if r, err := hq.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{Group: "hq/sz"}); r.GetSettled() != 1 {
			t.Fatalf("allow --group: %v, %v", r, err)
		}
		eventually(t, "the tag is removed", func() error { return errors.Join(a.checkGone("prod/web:live"), b.checkGone("prod/web:live")) })
		hq.waitSiteState("b", "synced")
	})
}

// TestSubscriptionThatEmptiesRepositoriesWaits: a few repositories may lose all their tags at once, but not many.
func TestSubscriptionThatEmptiesRepositoriesWaits(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "a", group: "hq/sz", extra: "subscribe: {}\n"})
		hq, a := sites["hq-a"], sites["a"]
		digests := map[string]string{}
		for i := range 12 {
			ref := fmt.Sprintf("app/r%02d:t%02d", i, i)
			digests[ref] = hq.push(ref, image(100, 1))
			a.waitServes(ref, digests[ref])
		}
		resubscribe("{tags: {exclude: [t00]}}", a)
		eventually(t, "one repository is emptied", func() error { return a.checkGone("app/r00:t00") })

		resubscribe("{tags: {exclude: ['t0[0-5]']}}", a)
		hq.waitSiteState("a", "degraded", "would remove all tags of", "app/r01")
		time.Sleep(3 * time.Minute)
		a.waitServes("app/r01:t01", digests["app/r01:t01"])
		if _, err := a.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{Refs: []string{"app/r01:t01"}}); err == nil {
			t.Error("a part of the change was allowed")
		}
		if r, err := a.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{All: true}); r.GetSettled() != 5 {
			t.Fatalf("allow --all: %v, %v", r, err)
		}
		eventually(t, "the tags are removed", func() error { return a.checkGone("app/r05:t05") })

		resubscribe("{tags: {include: ['t1*']}}", a) // four of the six that are left
		hq.waitSiteState("a", "degraded", "would remove all tags of", "app/r06")
	})
}

// TestChangedKeepSparesALiveRelease: neither a lower number nor a wider filter displaces it, so they need no approval.
func TestChangedKeepSparesALiveRelease(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "a", group: "hq/sz", extra: "subscribe: {keep: 3, tags: {exclude: ['n*']}}\n"})
		hq, a := sites["hq-a"], sites["a"]
		a.waitServes("app/web:v0", hq.push("app/web:v0", image(100, 1)))
		live := hq.push("app/web:v1", image(100, 1))
		hq.promote("app/web:v1@"+live, "live", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)
		for _, tag := range []string{"n1", "n2", "v2"} {
			time.Sleep(time.Second)
			hq.push("app/web:"+tag, image(100, 1))
		}
		hq.waitRefStatus("app/web:v2", "a", inState("delivered"))
		resubscribe("{keep: 2, tags: {exclude: ['n*']}}", a)
		eventually(t, "the oldest image is removed at once", func() error { return a.checkGone("app/web:v0") })
		a.waitRecordCount(3)

		resubscribe("{keep: 1, tags: {exclude: ['n*']}}", a)
		a.requireSettledTags("app/web", "live v1 v2")
		resubscribe("{keep: 2}", a)
		a.requireSettledTags("app/web", "live n2 v1 v2")
		hq.waitSiteState("a", "synced")
		a.waitServes("app/web:live", live)
	})
}
