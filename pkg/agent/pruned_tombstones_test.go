package agent

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/tree"
)

// TestSitesReturnAfterThePrune: a group and a member remove what was deleted or purged while they were away, although no
// group has the tombstones any more. What has only left the subscription stays.
func TestSitesReturnAfterThePrune(t *testing.T) { inWorld(t, testSitesReturnAfterThePrune) }

func testSitesReturnAfterThePrune(t *testing.T) {
	short := tree.Timeouts{Tombstone: 10 * time.Second, Absence: 30 * time.Second}
	const all = "subscribe: {repositories: [app/**, db/**]}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", timeouts: short},
		spec{name: "a", group: "hq/gd", timeouts: short}, spec{name: "b", group: "hq/gd", timeouts: short},
		spec{name: "w", group: "hq/gd", timeouts: short, extra: witness},
		spec{name: "sz", group: "hq/gd/sz", extra: all},
		spec{name: "fs", group: "hq/gd/fs", extra: "subscribe: {keep: 3}\n"})
	hq, away := sites["hq-a"], []*site{sites["b"], sites["sz"], sites["fs"]}
	digests := map[string]string{}
	for _, ref := range []string{"app/web:oldest", "app/web:stays", "app/web:deleted", "app/web:leaked", "db/pg:left"} {
		digests[ref] = hq.push(ref, image(100, 1))
		for _, s := range away {
			s.waitServes(ref, digests[ref])
		}
	}
	own := sites["sz"].push("app/web:own", image(100, 1))
	time.Sleep(2 * time.Minute) // fs sheds the oldest
	for _, s := range away {
		s.kill()
	}
	hq.unpublish("app/web:deleted")
	hq.unpublish("db/pg:left")
	hq.purge("app/web:leaked")
	time.Sleep(time.Minute)
	hq.waitRecordState("app/web:deleted", "unknown")
	sites["a"].waitRecordState("app/web:deleted", "unknown")

	sites["sz"].settings = strings.Replace(sites["sz"].settings, ", db/**", "", 1)
	for _, s := range away {
		s.start()
	}
	for _, s := range away {
		eventually(t, s.name+" removes the tags", func() error {
			return errors.Join(s.checkGone("app/web:deleted"), s.checkGone("app/web:leaked"))
		})
		s.waitManifestsGone("app/web", digests["app/web:leaked"])
		s.waitServes("app/web:stays", digests["app/web:stays"])
		s.waitServes("app/web:oldest", digests["app/web:oldest"])
		hq.waitSiteState(s.name, "synced")
	}
	sites["sz"].waitServes("db/pg:left", digests["db/pg:left"])
	sites["sz"].waitServes("app/web:own", own)
	sites["fs"].waitServes("app/web:deleted", hq.push("app/web:deleted", image(100, 1)))
}

// TestHeadquartersMemberReturnsAfterThePrune: the member does not publish again what was deleted while it was away. It lists
// that tag as an old one. What was pushed to it meanwhile is published.
func TestHeadquartersMemberReturnsAfterThePrune(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		short := tree.Timeouts{Tombstone: 10 * time.Second, Absence: 30 * time.Second}
		sites := start(t, spec{name: "a", group: "hq", timeouts: short}, spec{name: "b", group: "hq", timeouts: short, own: true},
			spec{name: "w", group: "hq", timeouts: short, extra: witness})
		hq, away := sites["a"], sites["b"]
		for _, ref := range []string{"app/web:deleted", "app/web:replaced"} {
			away.waitServes(ref, hq.push(ref, image(100, 1)))
		}
		time.Sleep(time.Minute)
		away.kill()
		time.Sleep(time.Minute)
		hq.unpublish("app/web:deleted")
		hq.unpublish("app/web:replaced")
		time.Sleep(2 * time.Minute)
		hq.waitRecordState("app/web:deleted", "unknown")

		replacement := away.push("app/web:replaced", image(100, 1))
		away.start()
		hq.waitServes("app/web:replaced", replacement)
		time.Sleep(10 * time.Minute)
		hq.waitRecordState("app/web:deleted", "unknown")
		if n, _ := away.metric("fanout_existing_images"); n != 1 {
			t.Errorf("the member lists %v old images, want 1", n)
		}
		hq.waitServes("app/web:deleted", away.push("app/web:deleted", image(100, 1)))
	})
}
