package integration

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// rolloutsPageSettings are the policy and the plan that docs/release/rollouts.md assumes.
const rolloutsPageSettings = `apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec: {repositories: [prod/**], delivery: staged, plan: canary}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: canary}
spec:
  waves:
  - {name: canary, groups: [hq/guangdong/shenzhen], soak: 30m}
  - {name: all, groups: ["**"]}
`

// TestRolloutsPage types the commands of docs/release/rollouts.md at a terminal, in their order and with the files of the page.
func TestRolloutsPage(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile(filepath.Join("..", "docs", "release/rollouts.md"))
	if err != nil {
		t.Fatal(err)
	}
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/guangdong"}, spec{name: "sz-a", group: "hq/guangdong/shenzhen"})
	hq, dir, typed := sites["hq-a"], t.TempDir(), 0
	if err := os.WriteFile(filepath.Join(dir, "settings.yaml"), []byte(rolloutsPageSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	if screen, code := hq.shellInTerminal(dir, "fanoutctl apply -f settings.yaml").confirmAll(); code != 0 {
		t.Fatalf("apply: exit %d: %s", code, screen)
	}
	pushes := func(ref string) {
		push(t, hq, ref, image(t, 1<<14, 1))
		hq.waitStaged(ref, "gd-a", "sz-a")
	}
	var watching *typist
	for _, block := range regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$").FindAllStringSubmatch(string(doc), -1) {
		if first, _, _ := strings.Cut(block[2], "\n"); block[1] == "yaml" {
			if name, ok := strings.CutPrefix(first, "# "); ok {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(block[2]), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			continue
		}
		if block[1] == "sh" || block[1] == "text" {
			continue // it needs a cluster or another rollout, or it is output
		}
		for line := range strings.Lines(block[2]) {
			line = strings.TrimSpace(line)
			typed++
			if ref, ok := strings.CutPrefix(line, "docker push registry.example.com/"); ok {
				pushes(ref)
				continue
			}
			want := 0
			if strings.HasPrefix(line, "fanoutctl release diff") {
				for _, ref := range []string{"prod/web:2.4.0", "prod/api-orders:2.4.0", "prod/cache:7.2"} {
					pushes(ref)
				}
				want = 4 // the release is not the same as what the sites show
			}
			k := hq.shellInTerminal(dir, line)
			if strings.Contains(line, "rollout watch") { // until the rollout has ended
				watching = k
				continue
			}
			screen, code := k.confirmAll()
			if t.Logf("$ %s\n%s", line, screen); code != want {
				t.Fatalf("%s: exit %d, want %d", line, code, want)
			}
			if strings.Contains(line, "rollout rollback") {
				if screen, code := watching.confirmAll(); code != 1 || !strings.Contains(screen, "login is slow") {
					t.Errorf("rollout watch: exit %d: %s", code, screen)
				}
			}
		}
	}
	if typed == 0 {
		t.Error("no command was found")
	}
}
