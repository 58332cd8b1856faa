package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestPromoteTakesTheNewestPush_Long: the agents get no notifications, and no sweep runs. Still, promote takes the
// newest push at any registry of headquarters, or reports why it can't.
func TestPromoteTakesTheNewestPush_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const never = "sweep: {interval: 1h}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: never, registry: true, silent: true},
		spec{name: "hq-b", group: "hq", extra: never, registry: true, silent: true},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"}, spec{name: "gd-a", group: "hq/gd", extra: never},
	)
	a, b, gd := sites["hq-a"], sites["hq-b"], sites["gd-a"]
	const ref = "prod/web:1"
	file := func(name, content string) string {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte("apiVersion: fanout/v1\n"+content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	a.mustCtl("policy", "apply", "-f", file("policy.yaml",
		"kind: Policy\nmetadata: {name: releases}\nspec: {repositories: [prod/**], delivery: staged}\n"))
	plan := file("plan.yaml", "kind: Plan\nmetadata: {name: below}\nspec: {waves: [{name: gd, groups: [hq/gd]}]}\n")
	promoted := func(s *site, args ...string) (digest string, warnings []string) {
		t.Helper()
		out, errs, code := s.ctlWithStderr(append([]string{"promote", "-o", "json", "--plan", plan}, args...)...)
		var doc struct {
			ID       string
			Refs     []struct{ Digest string }
			Warnings []string
		}
		if err := json.Unmarshal(out, &doc); err != nil || code != 0 || len(doc.Refs) != 1 {
			t.Fatalf("promote %v ended with %d: %s%s", args, code, out, errs)
		}
		if doc.ID != "" {
			s.mustCtl("rollout", "watch", doc.ID) // until it has ended: meanwhile, nothing can be published under its tags
		}
		return doc.Refs[0].Digest, doc.Warnings
	}
	inCatalog := func() (digest string) {
		t.Helper()
		var doc struct {
			Images []struct{ Ref, Digest string }
		}
		a.ctlJSON(&doc, "images", "prod/web", "--local") // otherwise it looks for new pushes
		for _, i := range doc.Images {
			if i.Ref == ref {
				digest = i.Digest
			}
		}
		return digest
	}
	is := func(what, got, want string) {
		t.Helper()
		if got != want {
			t.Fatalf("%s: %s, want %s", what, got, want)
		}
	}

	// The first push, which the catalog doesn't have yet.
	first := push(t, a, ref, image(t, 1<<12, 1))
	got, warnings := promoted(b, ref, "--dry-run")
	is("the dry run promotes", got, first)
	is("the catalog has after it", inCatalog(), "")
	if !strings.Contains(fmt.Sprint(warnings), "not published yet") {
		t.Errorf("the dry run does not say that the push is not published yet: %q", warnings)
	}
	a.mustCtl("promote", ref, "--plan", plan, "--yes", "--wait") // like a user's command: it first shows the digest, and then names it
	waitServes(t, gd, ref, first)

	// A newer push at the other registry, promoted at each of the members.
	second := push(t, b, ref, image(t, 1<<12, 1))
	for _, s := range []*site{a, b, sites["hq-w"]} {
		got, _ := promoted(s, ref, "--dry-run")
		is("the dry run at "+s.name+" promotes", got, second)
	}
	is("the catalog still has", inCatalog(), first)
	got, _ = promoted(a, ref, "--to", "prod/shop", "--yes")
	is("into another repository goes", got, second)
	waitServes(t, gd, "prod/shop:1", second)
	waitServes(t, a, ref, second)

	// While a registry of headquarters is down, it is not known what was pushed there.
	b.own.kill()
	out, errs, code := a.ctlWithStderr("promote", ref, "--yes")
	if code == 0 || !strings.Contains(string(errs), "hq-b") || !strings.Contains(string(errs), ref+"@"+second) {
		t.Fatalf("with hq-b's registry away promote ended with %d: %s%s", code, out, errs)
	}
	got, _ = promoted(a, ref+"@"+second, "--yes")
	is("by its digest goes", got, second)
	waitServes(t, gd, ref, second)
	third := push(t, a, ref, image(t, 1<<12, 1))
	got, warnings = promoted(a, ref, "--yes")
	is("what was pushed since at another registry goes", got, third)
	if !strings.Contains(fmt.Sprint(warnings), "hq-b") {
		t.Errorf("nothing is said of hq-b: %q", warnings)
	}
	waitServes(t, gd, ref, third)
	b.own.start()
	eventually(t, "hq-b has it too", func() error {
		if checkServes(t, b, ref, third) != nil {
			return errors.New("not yet")
		}
		return nil
	})
}
