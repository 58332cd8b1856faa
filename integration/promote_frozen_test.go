package integration

import (
	"fmt"
	"strings"
	"testing"
)

// TestPromote_FrozenProvince: headquarters freezes a province that shows a bad release, and rolls it back. The province and
// its city keep it, until a person takes frozen groups back, too, while the province is offline. Everything else there
// stays frozen until headquarters ends the freeze.
func TestPromote_FrozenProvince(t *testing.T) {
	t.Parallel()
	var link trunk
	sites := start(t, spec{name: "hq-a", group: "hq", laid: throughTrunk(t, &link)}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"},
		spec{name: "hn-a", group: "hq/hn"})
	hq, gd, sz, hn := sites["hq-a"], sites["gd-a"], sites["sz-a"], sites["hn-a"]
	const web, db, other = "prod/web:live", "prod/db:live", "app/other:1"
	good := push(t, hq, web, image(t, 1<<12, 1))
	push(t, hq, db, pullImage(t, hq, web))
	push(t, hq, other, pullImage(t, hq, web))
	for _, ref := range []string{web, db, other} {
		hq.waitDeliveredEverywhere(ref, good)
	}
	p := promotionAt(t, hq)
	p.setStagedPolicy()
	bad := push(t, hq, "prod/web:2", image(t, 1<<12, 1))
	push(t, hq, "prod/db:2", pullImage(t, hq, db)) // this one does not change
	p.begin(planOf(`{name: all, groups: ["**"], maxConcurrent: 100%}`), "live", "prod/web:2", "prod/db:2")
	p.waitPhase("succeeded", 1)
	waitServes(t, sz, web, bad)

	run := func(want string, args ...string) {
		t.Helper()
		eventually(t, strings.Join(args, " "), func() error {
			out, errs, code := hq.ctlWithStderr(args...)
			if code != 0 {
				return fmt.Errorf("exit %d: %s", code, errs)
			}
			return checkContains(strings.Join(strings.Fields(string(out)+string(errs)), " "), want)
		})
	}
	run("hq/gd is frozen until", "freeze", "gd", "--reason", "stocktaking", "--until", "2h")
	newer := push(t, hq, other, pullImage(t, hq, "prod/web:2"))
	waitServes(t, hn, other, newer)
	for _, name := range []string{"gd-a", "sz-a"} {
		waitRefState(t, hq, other, name, "held", "frozen in hq/gd by local at hq", "stocktaking")
	}
	if _, errs, code := gd.ctlWithStderr("freeze", "hq/hn", "--reason", "x", "--until", "1h"); code == 0 || checkContains(string(errs), "this is an agent of group hq/gd") != nil {
		t.Errorf("a province freezes another one: exit %d, %s", code, errs)
	}

	p.steer("rollback")
	p.waitPhase("rolled-back", 1)
	waitServes(t, hn, web, good)
	p.waitGroupPhase("hq/gd", "offline", "frozen: in hq/gd by local at hq")
	p.waitGroupPhase("hq/gd/sz", "offline", "frozen: in hq/gd by local at hq")
	run("fanoutctl rollout rollback "+p.id+" --frozen", "rollout", "show", p.id)
	run("fanoutctl rollout rollback "+p.id+" --frozen", "why", web, "sz-a")
	if err := checkServes(t, gd, web, bad); err != nil {
		t.Errorf("the freeze did not keep the release: %v", err)
	}

	link.sever()
	run("also frozen groups, by local: it leaks", "rollout", "rollback", p.id, "--frozen", "--reason", "it leaks", "--yes")
	link.restore()
	for _, s := range []*site{gd, sz} {
		waitServes(t, s, web, good)
		p.waitGroupPhase(s.group, "rolled-back")
		waitRefState(t, hq, other, s.name, "held", "frozen in hq/gd")
		for ref, digest := range map[string]string{db: good, other: good} {
			if err := checkServes(t, s, ref, digest); err != nil {
				t.Errorf("%s: %s: %v", s.name, ref, err)
			}
		}
	}
	run("except for images that were rolled back: rollout "+p.id+" by local at hq (it leaks)", "describe", "hq/gd")
	run("rollback past freezes: it leaks", "rollout", "report", p.id)
	run("Nothing was changed", "rollout", "rollback", p.id, "--frozen", "--yes")

	run("hq/gd is no longer frozen", "thaw", "hq/gd")
	waitServes(t, gd, other, newer)
	waitServes(t, sz, other, newer)
}
