package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
)

// TestPull_WhyMissing: the error of a pull says why the site lacks the tag, and nothing else.
func TestPull_WhyMissing(t *testing.T) { inWorld(t, testPullWhyMissing) }

func testPullWhyMissing(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd",
		extra: "subscribe: {repositories: [prod/**, app/**], tags: {exclude: ['*-arm']}}\nlimits: {download: 100kbps}\n"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	hq.setStagedPolicy()
	for _, ref := range []string{"secret/web:1", "app/web:1-arm", "prod/web:1"} {
		hq.push(ref, image(100, 1))
	}
	hq.waitRefStatus("prod/web:1", "gd-a", inState("held"))
	hq.push("app/web:1", image(4*mib, 1))
	for ref, want := range map[string]string{
		"secret/web:1":  "gd-a is not subscribed to a repository of this name",
		"secret/none:1": "gd-a is not subscribed to a repository of this name",
		"app/web:1-arm": "gd-a is not subscribed to this tag",
		"app/web:9-arm": "gd-a is not subscribed to this tag",
		"prod/web:1":    "waiting for its wave of a rollout at fanout site gd-a, or is not promoted yet",
		"app/web:1":     "on its way",
		"app/web:typo":  "",
	} {
		repo, tag, _ := strings.Cut(ref, ":")
		eventually(t, ref, func() error {
			_, err := gd.registry.Manifest(t.Context(), repo, tag)
			text := fmt.Sprint(err)
			if !errors.Is(err, registry.ErrNotFound) || strings.Contains(text, "sha256") ||
				strings.Contains(text, "fanout site") != (want != "") {
				return errors.New(text)
			}
			return checkContains(text, want)
		})
	}
}

// TestPull_BlamesKeepOnlyForWhatItLeavesOut: a site that has dropped the records of old tags does not guess.
func TestPull_BlamesKeepOnlyForWhatItLeavesOut(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startKeepingCity(t, 2)
		reason := func(repo, tag string) string {
			_, err := city.registry.Manifest(t.Context(), repo, tag)
			return fmt.Sprint(err)
		}
		city.waitServes("app/web:1", hq.pushBuilds("app/web", "1"))
		for _, text := range []string{reason("app/web", "lates"), reason("pap/web", "1")} {
			if strings.Contains(text, "fanout site") {
				t.Errorf("a mistyped name has the reason %q", text)
			}
		}

		hq.pushBuilds("app/web", "2", "3")
		city.waitGone("app/web:1")
		must(t, checkContains(reason("app/web", "1"), "not among the newest"))
		must(t, checkContains(reason("app/web", "lates"), "has no record of this tag"))
	})
}
