package integration

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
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
	p := &pair{a: a, b: b, project: unique("clean")}
	for _, h := range []*realHarbor{a, b} {
		h.drop(p.project)
		h.project(p.project, -1)
		h.retain(p.project, retention("latestPushedK", "matches", "**"))
		if out := h.setUp(); !strings.Contains(out, p.project) || !strings.Contains(out, "matching fanout-pin.*") {
			t.Errorf("setup does not name the rule for pins:\n%s", out)
		}
	}
	const both = "sweep: {interval: 2s}\nholds: {staged: private}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: a.agent(a.addr, both+headquarters)},
		spec{name: "gd-a", group: "hq/gd", extra: b.agent(b.addr, both+"drift: {deleted: accept}\n")},
	)
	p.hq, p.gd = sites["hq-a"], sites["gd-a"]
	return p
}

// versions pushes v1 to vN, and returns their digests by tag. Retention compares whole seconds, so each gets its own.
func (p *pair) versions(t *testing.T, repo string, n int) map[string]string {
	digests := map[string]string{}
	for i := 1; i <= n; i++ {
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
		tag := fmt.Sprint("v", i)
		digests[tag] = p.a.push(p.repo(repo+":"+tag), image(t, 1<<12, 1))
	}
	return digests
}

// cleanupPropagated: the holds of deleted images do not displace the newest ones, and allow an undo.
func cleanupPropagated(t *testing.T, p *pair) {
	digests := p.versions(t, "web", 6)
	p.b.has(p.project, "web", "v1", "v2", "v3", "v4", "v5", "v6")
	p.a.cleanUp(p.project)
	p.b.has(p.project, "web", "v4", "v5", "v6")
	p.b.cleanUp(p.project)
	for _, tag := range []string{"v4", "v5", "v6"} {
		p.b.holds(p.repo("web:"+tag), digests[tag])
	}
	p.hq.does("undo", p.repo("web:v1"))
	p.a.holds(p.repo("web:v1"), digests["v1"])
	p.b.holds(p.repo("web:v1"), digests["v1"])
	treeSays(t, p.hq, "gd-a", "synced")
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
	p.b.has(p.project, "web", "v1", "v2", "v3", "v4", "v5", "v6")
	for _, h := range []*realHarbor{p.a, p.b} {
		h.cleanUp(p.project)
		h.has(p.project, "web", "v4", "v5", "v6")
		h.holds(p.repo("web:v6"), digests["v6"])
	}
	eventually(t, "v1 has expired", func() error { return says(p.hq.does("where", p.repo("web:v1")), "expired") })
	treeSays(t, p.hq, "hq-a", "synced")
	treeSays(t, p.hq, "gd-a", "synced")
}

// cleanupPins: with the rules that doctor names, pins are neither deleted nor counted, although they are the newest
// tags. A pin that is deleted all the same comes back.
func cleanupPins(t *testing.T, p *pair) {
	tags := slices.Collect(maps.Keys(p.versions(t, "ops", 3)))
	p.b.has(p.project, "ops", tags...)
	var digest string
	for range 3 {
		img := image(t, 1<<12, 1)
		d, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		digest = p.a.push(p.repo("ops@"+d.String()), img)
		p.hq.does("publish", p.repo("ops@"+digest))
		tags = append(tags, catalog.PinRef("", digest).Tag)
	}
	p.b.has(p.project, "ops", tags...)
	p.rulesAre(t, "warn", "exclude the tags fanout-pin.*", "retain always with tags matching fanout-pin.*")
	for _, h := range []*realHarbor{p.a, p.b} {
		h.retain(p.project, retention("latestPushedK", "excludes", "fanout-pin.*"), retention("always", "matches", "fanout-pin.*"))
		h.has(p.project, "ops", tags...)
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
		h.has(p.project, "ops", tags...)
		h.holds(p.repo("ops@"+digest), digest)
	}
}

// cleanupRollback: staged content is private, uses no quota and survives a cleanup, as does the image before it.
func cleanupRollback(t *testing.T, p *pair) {
	ref := p.repo("prod/web:stable")
	was := p.a.push(ref, image(t, 1<<12, 1))
	p.b.holds(ref, was)
	prom := promotionAt(t, p.hq)
	prom.staged(&catalogv1.Policy{Name: "harbor", Repositories: []string{p.project + "/prod/**"}, Delivery: "staged"})
	p.b.quota(p.project, mib)
	is := p.a.push(ref, image(t, 2*mib, 1))
	p.hq.held(ref, "gd-a")
	if _, err := p.b.shown(p.repo("prod/web@" + is)); err == nil {
		t.Error("the staged image can be pulled")
	}
	p.b.cleanUp(p.project)
	out, errs, code := p.hq.says("promote", ref, "--dry-run")
	if text := string(out) + string(errs); !strings.Contains(text, "quota") {
		t.Errorf("promote does not name the quota, and exits with %d:\n%s", code, text)
	}
	p.b.quota(p.project, -1)
	prom.begin(planOf(`{name: all, groups: ["**"]}`), "", ref)
	prom.in("succeeded", 1)
	p.b.holds(ref, is)
	for _, h := range []*realHarbor{p.a, p.b} {
		h.cleanUp(p.project)
		h.has(p.project, "prod/web", "stable")
	}
	remove := p.b.immutable(p.project, "stable")
	checks, _ := p.gd.doctor()
	if c := checks["gd-a"][rulesCheck]; !strings.Contains(c.Detail, "moving tags such as stable") {
		t.Errorf("doctor: %+v", c)
	}
	prom.steer("rollback")
	fails(t, p.hq, "gd-a", ref, "immutable")
	remove()
	prom.in("rolled-back", 1)
	p.b.holds(ref, was)
}

// cleanupPurge: an immutable tag refuses a purge. Without the rule nothing of the image is left.
func cleanupPurge(t *testing.T, p *pair) {
	ref, img := p.repo("leak:1"), image(t, 1<<12, 1)
	digest := p.a.push(ref, img)
	p.b.holds(ref, digest)
	remove := p.b.immutable(p.project, "1")
	p.hq.does("unpublish", ref, "--purge", "--yes")
	p.purgeIs(t, p.repo("leak@"+digest), "gd-a", "refused")
	remove()
	for site, h := range map[string]*realHarbor{"hq-a": p.a, "gd-a": p.b} {
		p.purgeIs(t, p.repo("leak@"+digest), site, "awaiting-gc", "purged")
		h.collect()
		for _, repo := range []string{p.repo("leak"), "fanout/held"} {
			if _, err := h.shown(repo + "@" + digest); err == nil || h.hasLayerOf(repo, img) {
				t.Errorf("%s still has the image or its layer in %s", site, repo)
			}
		}
	}
}

// cleanupQuotaAbove: a held image uses no quota at headquarters. Its undo waits there for room, but not below.
func cleanupQuotaAbove(t *testing.T, p *pair) {
	ref := p.repo("large:1")
	digest := p.a.push(ref, image(t, 4*mib, 1))
	p.b.holds(ref, digest)
	p.hq.does("unpublish", ref, "--yes", "--wait")
	p.a.collect()
	p.a.quota(p.project, 4*mib)
	p.a.push(p.repo("small:1"), image(t, 1<<12, 1))
	p.hq.does("undo", ref)
	fails(t, p.hq, "hq-a", ref, "exceed the configured upper limit of 4.0 MiB")
	p.b.holds(ref, digest)
	p.a.quota(p.project, -1)
	p.a.holds(ref, digest)
}

// cleanupImmutableAbove: an image with an immutable tag at headquarters can be pinned and unpinned. That tag delays a
// purge only there, and does not publish the image again.
func cleanupImmutableAbove(t *testing.T, p *pair) {
	remove := p.a.immutable(p.project, "7")
	ref := p.repo("fixed:7")
	digest := p.a.push(ref, image(t, 1<<12, 1))
	pin := p.repo("fixed@" + digest)
	p.b.holds(ref, digest)
	p.hq.does("publish", pin, "--wait")
	p.a.has(p.project, "fixed", "7", catalog.PinRef("", digest).Tag)
	p.hq.does("unpublish", pin, "--yes", "--wait")
	p.a.has(p.project, "fixed", "7")
	p.hq.does("unpublish", ref, "--purge", "--yes")
	p.purgeIs(t, pin, "hq-a", "refused")
	p.purgeIs(t, pin, "gd-a", "awaiting-gc", "purged")
	remove()
	p.purgeIs(t, pin, "hq-a", "awaiting-gc", "purged")
	for _, h := range []*realHarbor{p.a, p.b} {
		if _, err := h.shown(pin); err == nil {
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
		if c := checks[s.name][rulesCheck]; c.State != state || says(c.Mend, fix...) != nil {
			t.Errorf("doctor at %s: %+v, want %s %q", s.name, c, state, fix)
		}
	}
}

// purgeIs waits until where gives a purge one of some states at a site.
func (p *pair) purgeIs(t *testing.T, ref, site string, states ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("the purge at %s is %v", site, states), func() error {
		var w struct {
			Sites []struct{ Site, Purge string }
		}
		out, err := p.hq.ask(&w, "where", "ref", ref)
		for _, s := range w.Sites {
			if s.Site == site && slices.Contains(states, s.Purge) {
				return nil
			}
		}
		return fmt.Errorf("%s (%v)", out, err)
	})
}

// setUp runs "fanoutctl harbor setup" for a new account, and returns its notes.
func (h *realHarbor) setUp() string {
	h.t.Helper()
	name, file := unique("agent"), filepath.Join(h.t.TempDir(), "password")
	run := func(more ...string) []byte {
		args := []string{"harbor", "setup", "--url", h.url, "--username", h.user, "--robot", name, "--registry-password-file", file}
		cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), append(args, more...)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "FANOUT_HARBOR_PASSWORD="+h.secret), h.t.Output()
		out, err := cmd.Output()
		if err != nil {
			h.t.Fatalf("harbor setup %v: %v", more, err)
		}
		return out
	}
	var doc struct {
		Account struct{ Name string }
		Notes   []string
	}
	if err := json.Unmarshal(run("-o", "json"), &doc); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { run("--remove") })
	password, err := os.ReadFile(file)
	if err != nil {
		h.t.Fatal(err)
	}
	h.robotUser, h.robotPw = doc.Account.Name, strings.TrimSpace(string(password))
	return strings.Join(doc.Notes, "\n")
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

// retentionOf returns the number of a project, and that of its retention rules if it has any.
func (h *realHarbor) retentionOf(project string) (id int64, rules string) {
	h.t.Helper()
	var p struct {
		ID       int64 `json:"project_id"`
		Metadata map[string]string
	}
	h.api("GET", "/projects/"+project, nil, &p)
	return p.ID, p.Metadata["retention_id"]
}

// retain replaces the retention rules of a project. Only cleanUp runs them.
func (h *realHarbor) retain(project string, rules ...map[string]any) {
	h.t.Helper()
	id, old := h.retentionOf(project)
	policy := map[string]any{"algorithm": "or", "rules": rules, "scope": map[string]any{"level": "project", "ref": id},
		"trigger": map[string]any{"kind": "Schedule", "settings": map[string]string{"cron": ""}}}
	if old == "" {
		h.api("POST", "/retentions", policy, nil)
	} else {
		h.api("PUT", "/retentions/"+old, policy, nil)
	}
}

// cleanUp runs the retention rules of a project, and then garbage collection.
func (h *realHarbor) cleanUp(project string) {
	h.t.Helper()
	_, rules := h.retentionOf(project)
	executions := "/retentions/" + rules + "/executions"
	h.api("POST", executions, map[string]bool{"dry_run": false}, nil)
	eventually(h.t, "retention has run", func() error {
		var newestFirst []struct{ Status string }
		h.api("GET", executions, nil, &newestFirst)
		return says(newestFirst[0].Status, "Success")
	})
	h.collect()
}

// collect runs garbage collection, with "delete untagged artifacts".
func (h *realHarbor) collect() {
	h.t.Helper()
	header := h.api("POST", "/system/gc/schedule", map[string]any{"schedule": map[string]string{"type": "Manual"},
		"parameters": map[string]any{"delete_untagged": true, "dry_run": false, "workers": 1}}, nil, http.StatusCreated)
	eventually(h.t, "garbage collection has run", func() error {
		var job struct {
			Status string `json:"job_status"`
		}
		h.api("GET", "/system/gc/"+path.Base(header.Get("Location")), nil, &job)
		return says(job.Status, "Success")
	})
}

// pushTimes returns when each tag of a repository was pushed.
func (h *realHarbor) pushTimes(project, repo string) map[string]string {
	h.t.Helper()
	var artifacts []struct {
		Tags []struct {
			Name   string
			Pushed string `json:"push_time"`
		}
	}
	h.api("GET", "/projects/"+project+"/repositories/"+escape(repo)+"/artifacts?page_size=100", nil, &artifacts)
	times := map[string]string{}
	for _, a := range artifacts {
		for _, tag := range a.Tags {
			times[tag.Name] = tag.Pushed
		}
	}
	return times
}

// has waits until a repository has these tags and no others.
func (h *realHarbor) has(project, repo string, tags ...string) {
	h.t.Helper()
	want := slices.Sorted(slices.Values(tags))
	eventually(h.t, fmt.Sprintf("%s has %v in %s", h.addr, want, repo), func() error {
		if got := h.pushTimes(project, repo); !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
			return fmt.Errorf("it has %v", got)
		}
		return nil
	})
}

// hasLayerOf reports whether a repository serves the first layer of an image.
func (h *realHarbor) hasLayerOf(repo string, img ggcr.Image) bool {
	h.t.Helper()
	m, err := img.Manifest()
	if err != nil {
		h.t.Fatal(err)
	}
	layer, err := remote.Layer(h.reference(repo).Context().Digest(m.Layers[0].Digest.String()), h.auth())
	if err == nil {
		_, err = layer.Size()
	}
	return err == nil
}
