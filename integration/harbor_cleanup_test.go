package integration

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestHarborCleanup: the agents work beside retention, garbage collection, a quota and immutable tags, at
// headquarters and below. They use the accounts of "fanoutctl harbor setup".
//
// It needs the real Harbors that TestHarbor describes. It runs their garbage collection, which deletes the untagged
// artifacts of all projects.
func TestHarborCleanup(t *testing.T) {
	t.Run("deletions propagate", func(t *testing.T) {
		cleaningPair(t, "publish: {deletes: propagate}\n").run(t, harborCase{"retention", cleanupPropagated})
	})
	t.Run("tags expire", func(t *testing.T) {
		cleaningPair(t, "").run(t,
			harborCase{"retention", cleanupExpired},
			harborCase{"pins", cleanupPins},
			harborCase{"rollback", cleanupRollback},
			harborCase{"purge", cleanupPurge},
			harborCase{"quota at headquarters", cleanupQuotaAbove},
			harborCase{"immutable tag at headquarters", cleanupImmutableAbove},
		)
	})
}

// cleaningPair starts headquarters and a province. Their Harbors retain the 3 most recently pushed images.
func cleaningPair(t *testing.T, headquarters string) *pair {
	a, b := realHarbors(t)
	p := &pair{a: a, b: b, project: uniqueName("clean")}
	for _, h := range []*realHarbor{a, b} {
		h.removeAtEnd(p.project)
		h.createProject(p.project, -1)
		h.retain(p.project, retention("latestPushedK", "matches", "**"))
		if out := h.setUp(); !strings.Contains(out, p.project) || !strings.Contains(out, "matching fanout-*") {
			t.Errorf("setup does not name the rule for pins:\n%s", out)
		}
	}
	const both = "sweep: {interval: 2s}\nholds: {staged: private}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: a.agentConfig(a.addr, both+headquarters)},
		spec{name: "gd-a", group: "hq/gd", extra: b.agentConfig(b.addr, both+"drift: {deleted: accept}\n")},
	)
	p.hq, p.gd = sites["hq-a"], sites["gd-a"]
	return p
}

// cleanupPropagated: the holds of deleted images do not displace the newest ones, and allow an undo.
func cleanupPropagated(t *testing.T, p *pair) {
	digests := p.versions(t, "web", 6)
	p.b.waitTags(p.project, "web", "v1", "v2", "v3", "v4", "v5", "v6")
	p.a.cleanUp(p.project)
	p.b.waitTags(p.project, "web", "v4", "v5", "v6")
	p.b.cleanUp(p.project)
	for _, tag := range []string{"v4", "v5", "v6"} {
		p.b.waitComplete(p.repo("web:"+tag), digests[tag])
	}
	p.hq.mustCtl("undo", p.repo("web:v1"))
	p.a.waitComplete(p.repo("web:v1"), digests["v1"])
	p.b.waitComplete(p.repo("web:v1"), digests["v1"])
	waitSiteState(t, p.hq, "gd-a", "synced")
}

// cleanupExpired: a site that is filled at once retains the same images as headquarters.
func cleanupExpired(t *testing.T, p *pair) {
	p.gd.kill()
	digests := p.versions(t, "web", 6)
	for tag := range digests {
		eventually(t, tag+" is published", func() error {
			if len(p.hq.where(p.repo("web:"+tag))) == 0 {
				return fmt.Errorf("where does not know it")
			}
			return nil
		})
	}
	p.gd.start()
	p.b.waitTags(p.project, "web", "v1", "v2", "v3", "v4", "v5", "v6")
	for _, h := range []*realHarbor{p.a, p.b} {
		h.cleanUp(p.project)
		h.waitTags(p.project, "web", "v4", "v5", "v6")
		h.waitComplete(p.repo("web:v6"), digests["v6"])
	}
	eventually(t, "v1 has expired", func() error { return checkContains(p.hq.mustCtl("where", p.repo("web:v1")), "expired") })
	waitSiteState(t, p.hq, "hq-a", "synced")
	waitSiteState(t, p.hq, "gd-a", "synced")
}

// cleanupPins: with the rules that doctor names, pins are neither deleted nor counted, although they are the newest
// tags. A pin that is deleted all the same comes back.
func cleanupPins(t *testing.T, p *pair) {
	tags := slices.Collect(maps.Keys(p.versions(t, "ops", 3)))
	p.b.waitTags(p.project, "ops", tags...)
	var digest string
	for range 3 {
		img := image(t, 1<<12, 1)
		d, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		digest = p.a.push(p.repo("ops@"+d.String()), img)
		p.hq.mustCtl("publish", p.repo("ops@"+digest))
		tags = append(tags, catalog.PinRef("", digest).Tag)
	}
	p.b.waitTags(p.project, "ops", tags...)
	p.rulesAre(t, "warn", "exclude the tags fanout-*", "retain always with tags matching fanout-*")
	for _, h := range []*realHarbor{p.a, p.b} {
		h.retain(p.project, retention("latestPushedK", "excludes", "fanout-*"), retention("always", "matches", "fanout-*"))
		h.waitTags(p.project, "ops", tags...)
		before := h.pushTimes(p.project, "ops")
		h.cleanUp(p.project)
		if after := h.pushTimes(p.project, "ops"); !maps.Equal(before, after) {
			t.Errorf("%s had the tags %v, and now has %v", h.addr, before, after)
		}
	}
	p.rulesAre(t, "ok")
	for _, h := range []*realHarbor{p.a, p.b} {
		h.api("DELETE", "/projects/"+p.project+"/repositories/ops/artifacts/"+digest, nil, nil)
		h.collect()
		h.waitTags(p.project, "ops", tags...)
		h.waitComplete(p.repo("ops@"+digest), digest)
	}
}

// cleanupRollback: staged content is private, uses no quota and survives a cleanup, as does the image before it.
func cleanupRollback(t *testing.T, p *pair) {
	ref := p.repo("prod/web:stable")
	was := p.a.push(ref, image(t, 1<<12, 1))
	p.b.waitComplete(ref, was)
	prom := promotionAt(t, p.hq)
	prom.setStagedPolicy(&catalogv1.Policy{Name: "harbor", Repositories: []string{p.project + "/prod/**"}, Delivery: "staged"})
	p.b.setQuota(p.project, mib)
	is := p.a.push(ref, image(t, 2*mib, 1))
	p.hq.waitStaged(ref, "gd-a")
	if _, err := p.b.servedDigest(p.repo("prod/web@" + is)); err == nil {
		t.Error("the staged image can be pulled")
	}
	p.b.cleanUp(p.project)
	out, errs, code := p.hq.ctlWithStderr("promote", ref, "--dry-run")
	if text := string(out) + string(errs); !strings.Contains(text, "quota") {
		t.Errorf("promote does not name the quota, and exits with %d:\n%s", code, text)
	}
	p.b.setQuota(p.project, -1)
	prom.begin(planOf(`{name: all, groups: ["**"]}`), "", ref)
	prom.waitPhase("succeeded", 1)
	p.b.waitComplete(ref, is)
	for _, h := range []*realHarbor{p.a, p.b} {
		h.cleanUp(p.project)
		h.waitTags(p.project, "prod/web", "stable")
	}
	remove := p.b.makeImmutable(p.project, "stable")
	checks, _ := p.gd.doctor()
	if c := checks["gd-a"][rulesCheck]; !strings.Contains(c.Detail, "moving tags such as stable") {
		t.Errorf("doctor: %+v", c)
	}
	prom.steer("rollback")
	waitRefFailed(t, p.hq, "gd-a", ref, "immutable")
	remove()
	prom.waitPhase("rolled-back", 1)
	p.b.waitComplete(ref, was)
}

// cleanupPurge: an immutable tag refuses a purge. Without the rule nothing of the image is left.
func cleanupPurge(t *testing.T, p *pair) {
	ref, img := p.repo("leak:1"), image(t, 1<<12, 1)
	digest := p.a.push(ref, img)
	p.b.waitComplete(ref, digest)
	remove := p.b.makeImmutable(p.project, "1")
	p.hq.mustCtl("unpublish", ref, "--purge", "--yes")
	p.purgeIs(t, p.repo("leak@"+digest), "gd-a", "refused")
	remove()
	for site, h := range map[string]*realHarbor{"hq-a": p.a, "gd-a": p.b} {
		p.purgeIs(t, p.repo("leak@"+digest), site, "awaiting-gc", "purged")
		h.collect()
		for _, repo := range []string{p.repo("leak"), "fanout/held"} {
			if _, err := h.servedDigest(repo + "@" + digest); err == nil || h.hasLayerOf(repo, img) {
				t.Errorf("%s still has the image or its layer in %s", site, repo)
			}
		}
	}
}

// cleanupQuotaAbove: a held image uses no quota at headquarters. Its undo waits there for room, but not below.
func cleanupQuotaAbove(t *testing.T, p *pair) {
	ref := p.repo("large:1")
	digest := p.a.push(ref, image(t, 4*mib, 1))
	p.b.waitComplete(ref, digest)
	p.hq.mustCtl("unpublish", ref, "--yes", "--wait")
	p.a.collect()
	p.a.setQuota(p.project, 4*mib)
	p.a.push(p.repo("small:1"), image(t, 1<<12, 1))
	p.hq.mustCtl("undo", ref)
	waitRefFailed(t, p.hq, "hq-a", ref, "exceed the configured upper limit of 4.0 MiB")
	p.b.waitComplete(ref, digest)
	p.a.setQuota(p.project, -1)
	p.a.waitComplete(ref, digest)
}

// cleanupImmutableAbove: an image with an immutable tag at headquarters can be pinned and unpinned. That tag delays a
// purge only there, and does not publish the image again.
func cleanupImmutableAbove(t *testing.T, p *pair) {
	remove := p.a.makeImmutable(p.project, "7")
	ref := p.repo("fixed:7")
	digest := p.a.push(ref, image(t, 1<<12, 1))
	pin := p.repo("fixed@" + digest)
	p.b.waitComplete(ref, digest)
	p.hq.mustCtl("publish", pin, "--wait")
	p.a.waitTags(p.project, "fixed", "7", catalog.PinRef("", digest).Tag)
	p.hq.mustCtl("unpublish", pin, "--yes", "--wait")
	p.a.waitTags(p.project, "fixed", "7")
	p.hq.mustCtl("unpublish", ref, "--purge", "--yes")
	p.purgeIs(t, pin, "hq-a", "refused")
	p.purgeIs(t, pin, "gd-a", "awaiting-gc", "purged")
	remove()
	p.purgeIs(t, pin, "hq-a", "awaiting-gc", "purged")
	for _, h := range []*realHarbor{p.a, p.b} {
		if _, err := h.servedDigest(pin); err == nil {
			t.Errorf("%s still has the image", h.addr)
		}
	}
}

const rulesCheck = "registry: rules in Harbor"

// rulesAre checks what doctor says of the rules at both sites.
func (p *pair) rulesAre(t *testing.T, state string, fix ...string) {
	t.Helper()
	for _, s := range []*site{p.hq, p.gd} {
		checks, _ := s.doctor()
		if c := checks[s.name][rulesCheck]; c.State != state || checkContains(c.Mend, fix...) != nil {
			t.Errorf("doctor at %s: %+v, want %s %q", s.name, c, state, fix)
		}
	}
}

// retention returns a rule for all repositories. If it counts, it retains 3 images.
func retention(template, decoration, tags string) map[string]any {
	selector := func(decoration, pattern string) []map[string]string {
		return []map[string]string{{"kind": "doublestar", "decoration": decoration, "pattern": pattern}}
	}
	rule := map[string]any{"action": "retain", "template": template, "tag_selectors": selector(decoration, tags),
		"scope_selectors": map[string]any{"repository": selector("repoMatches", "**")}}
	// As in the manual, no rule selects untagged artifacts.
	rule["tag_selectors"].([]map[string]string)[0]["extras"] = fmt.Sprintf(`{"untagged": %t}`, decoration == "excludes")
	if template != "always" {
		rule["params"] = map[string]int{template: 3}
	}
	return rule
}
