package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestUpgrade_Groups_Long: the settings of groups pass a province of 0.3.0. A city of that release keeps working, is named,
// and follows them after its upgrade.
func TestUpgrade_Groups_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "a52c61ef93b7a32ece8dbfc1031e631eb1fe69fd")
	old := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", laid: old},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "gz-a", group: "hq/gd/gz", laid: old})
	hq, gz := sites["hq-a"], sites["gz-a"]
	hq.waitDeliveredEverywhere("shop/web:1", push(t, hq, "shop/web:1", image(t, 1<<10, 1)))
	file := filepath.Join(t.TempDir(), "groups.yaml")
	if err := os.WriteFile(file, []byte("apiVersion: fanout/v1\nkind: Group\nmetadata: {name: cities}\n"+
		"spec: {groups: ['hq/*/*'], labels: {tier: city}, subscribe: {keep: 1}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	says := func(command, words string) {
		t.Helper()
		eventually(t, command, func() error {
			stdout, stderr, code := hq.ctlWithStderr(strings.Fields(command)...)
			if out := string(stdout) + string(stderr); code != 0 || !strings.Contains(out, words) {
				return fmt.Errorf("exit code %d, want %q in:\n%s", code, words, out)
			}
			return nil
		})
	}
	says("apply -f "+file, "until all of their agents are upgraded: hq/gd/gz\n") // once it has heard from the other city
	says("describe hq/gd/sz", "tier=city")
	says("describe hq/gd/sz", "Group cities")
	digest := push(t, hq, "shop/web:2", image(t, 1<<10, 1))
	hq.waitDeliveredEverywhere("shop/web:2", digest)
	trimmed := func(s *site) {
		t.Helper()
		eventually(t, s.name+" keeps one image", func() error {
			if _, _, err := s.read("shop/web", "manifests", "1"); err == nil {
				return fmt.Errorf("it has shop/web:1")
			}
			_, _, err := s.read("shop/web", "manifests", "2")
			return err
		})
	}
	trimmed(sites["sz-a"])
	if _, _, err := gz.read("shop/web", "manifests", "1"); err != nil {
		t.Errorf("the older city: %v", err)
	}

	gz.stop()
	gz.binary = ""
	gz.start()
	trimmed(gz)
	says("describe hq/gd/gz", "tier=city")
}
