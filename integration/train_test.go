package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// train releases versions of a product with three services, as a release manager does.
type train struct {
	t        testing.TB
	hq       *site
	dir      string
	services []string
	versions map[string][]string // by ref: the digests, oldest first
}

// file writes a file and returns its name.
func (tr *train) file(name, text string) string {
	tr.t.Helper()
	file := filepath.Join(tr.dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		tr.t.Fatal(err)
	}
	return file
}

// apply stores a file at headquarters. It tries again while headquarters elects a root.
func (tr *train) apply(kind, file string) {
	tr.t.Helper()
	eventually(tr.t, kind+" apply", func() error {
		if _, errs, code := tr.hq.ctlWithStderr(kind, "apply", "-f", file); code != 0 {
			return fmt.Errorf("exit %d: %s", code, errs)
		}
		return nil
	})
}

// build pushes a version of some services and returns the digests.
func (tr *train) build(tag string, services ...string) (digests []string) {
	tr.t.Helper()
	for _, s := range services {
		digest := push(tr.t, tr.hq, "prod/"+s+":"+tag, image(tr.t, 1<<14, 2))
		tr.versions["prod/"+s+":live"] = append(tr.versions["prod/"+s+":live"], digest)
		digests = append(digests, digest)
	}
	return digests
}

// begin starts a rollout and returns its ID. It tries again while headquarters has not published what was just pushed.
func (tr *train) begin(args ...string) (id string) {
	tr.t.Helper()
	eventually(tr.t, strings.Join(args, " "), func() error {
		out, errs, code := tr.hq.ctlWithStderr(append(args, "--yes", "-o", "json")...)
		var doc struct{ ID string }
		if code != 0 {
			return fmt.Errorf("exit %d: %s", code, errs)
		}
		err := json.Unmarshal(out, &doc)
		id = doc.ID
		return err
	})
	return id
}

// release applies a release file for a version.
func (tr *train) release(version string) (id string) {
	tr.t.Helper()
	return tr.begin("release", "apply", "-f", tr.file("shop.yaml", fmt.Sprintf(`apiVersion: fanout/v1
kind: Release
metadata: {name: shop}
spec: {version: %q, refs: [prod/web, prod/api, prod/worker], as: live, plan: train}
`, version)))
}

// TestReleaseTrain_Long: three services move together through nine sites. The first release is bad and goes back from the
// canary. The next one waits for its approval while a hotfix of one service overtakes it, a province fails and another
// one joins. Then a second hotfix of that service starts in one province, and the release goes on. At last the second hotfix
// goes back. A reader of all registries never sees a tag before its wave, and no step back but that of the rollback.
func TestReleaseTrain_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	var healthy atomic.Bool
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !healthy.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(shop.Close)
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "gz-a", group: "hq/gd/gz"},
		spec{name: "hn-a", group: "hq/hn"}, spec{name: "cs-a", group: "hq/hn/cs"}, spec{name: "yy-a", group: "hq/hn/yy"},
	)
	tr := &train{t: t, hq: sites["hq-a"], dir: t.TempDir(), services: []string{"web", "api", "worker"}, versions: map[string][]string{}}
	read := &reader{refs: []string{"prod/web:live", "prod/api:live", "prod/worker:live"}, shown: map[string][]string{}}
	for _, s := range sites {
		read.follow(s)
	}
	all := slices.Collect(maps.Values(sites))
	v1 := tr.build("live", tr.services...)
	read.until(t, "the first version is everywhere", v1, all...)
	staged := time.Now()
	tr.apply("policy", tr.file("policy.yaml", "apiVersion: fanout/v1\nkind: Policy\nmetadata: {name: releases}\nspec: {repositories: [prod/**], delivery: staged}\n"))
	for name, waves := range map[string]string{
		"train": fmt.Sprintf(`
  - {name: canary, groups: [hq/gd/sz], onFailure: rollback, gates: {after: [{check: {url: %q, interval: 1s, timeout: 1s}}, {approval: {}}]}}
  - {name: provinces, groups: [hq, hq/*]}
  - {name: cities, groups: ["**"]}`, shop.URL),
		"hotfix": `
  - {name: all, groups: ["**"]}`,
		"again": `
  - {name: province, groups: [hq/gd], gates: {after: [{approval: {}}]}}
  - {name: rest, groups: ["**"]}`,
	} {
		tr.apply("plan", tr.file(name+".yaml", "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: "+name+"}\nspec:\n  defaults: {maxConcurrent: 100%}\n  waves:"+waves+"\n"))
	}

	bad, good, hotfix, again := promotionAt(t, tr.hq), promotionAt(t, tr.hq), promotionAt(t, tr.hq), promotionAt(t, tr.hq)
	v2 := tr.build("2.0", tr.services...)
	bad.id = tr.release("2.0")
	bad.waitPhase("rolled-back", 0)
	read.until(t, "the canary is back", v1, all...)

	healthy.Store(true)
	v3 := tr.build("2.1", tr.services...)
	good.id = tr.release("2.1")
	good.waitPhase("awaiting-approval", 0)
	read.until(t, "the canary has the fix", v3, sites["sz-a"])

	sites["hn-a"].kill()
	fix := tr.build("2.1.1", "api")[0]
	hotfix.id = tr.begin("promote", "prod/api:2.1.1", "--as", "live", "--plan", "hotfix", "--supersede", "--others", "finish")
	hotfix.waitPhase("succeeded", 1)
	jx := prepareSite(t, tr.hq, spec{name: "jx-a", group: "hq/jx"})
	t.Cleanup(jx.stop)
	jx.start()
	read.follow(jx)
	good.waitGroupJoined(jx.group)
	hotfix.waitGroupJoined(jx.group)
	better := tr.build("2.1.2", "api")[0]
	again.id = tr.begin("promote", "prod/api:2.1.2", "--as", "live", "--plan", "again")
	again.waitPhase("awaiting-approval", 0)
	good.steer("approve")
	good.waitPhase("succeeded", 3)
	again.steer("approve")
	again.waitPhase("succeeded", 2)
	first, last := []string{v3[0], fix, v3[2]}, []string{v3[0], better, v3[2]}
	away := []*site{sites["hn-a"], sites["cs-a"], sites["yy-a"]}
	read.until(t, "all others have the release", last, append(slices.DeleteFunc(all, func(s *site) bool { return slices.Contains(away, s) }), jx)...)
	sites["hn-a"].start()
	read.until(t, "the province is back and has the release", last, away...)
	again.steer("rollback")
	read.until(t, "without the second hotfix, all have the first one", first, append(slices.Collect(maps.Values(sites)), jx)...)

	var rollouts []*catalogv1.Rollout
	for _, p := range []*promotion{bad, good, hotfix, again} {
		p.ask("the rollout", func(ctx context.Context, c adminv1.AdminServiceClient) error {
			r, _ := rollout(ctx, c, p.id)
			if r == nil {
				return fmt.Errorf("%s can't be read", p.id)
			}
			rollouts = append(rollouts, r)
			return nil
		})
	}
	mixed := read.mixtures(map[string][]string{
		"1.0": v1, "2.0": v2, "2.1": v3, "1.0 with the hotfix": {v1[0], fix, v1[2]}, "2.1 with the hotfix": first,
		"1.0 with the second hotfix": {v1[0], better, v1[2]}, "2.1 with the second hotfix": last,
	})
	mixed = slices.DeleteFunc(mixed, func(m mixture) bool { return m.from.Before(staged) })
	read.mu.Lock()
	defer read.mu.Unlock()
	if err := judge(read.seen, tr.versions, rollouts); err != nil {
		t.Error(err)
	}
	t.Logf("%d reads saw %d changes, and %d mixed sets", read.reads, len(read.seen), len(mixed))
	for _, m := range mixed {
		t.Logf("%s was between %s and %s for %v", m.site, m.before, m.after, m.to.Sub(m.from).Round(time.Millisecond))
	}
}
