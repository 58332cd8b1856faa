package integration

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestSettingsAndStatus follows docs/operate/settings.md with the example directory, and a release with `status`.
func TestSettingsAndStatus(t *testing.T) {
	t.Parallel()
	issue := newAuthorityIn(t, filepath.Join(t.TempDir(), "ca"))
	site := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name))}
	}
	sites := start(t, site("hq-a", "hq"), site("gd-a", "hq/guangdong"), site("hn-a", "hq/hunan"),
		site("sz-a", "hq/guangdong/shenzhen"))
	hq, users, dir := sites["hq-a"], map[string][]string{}, t.TempDir()
	try := func(user, command string, code int, words ...string) (string, error) {
		if users[user] == nil {
			users[user] = userFlags(issue("--user", user))
		}
		stdout, stderr, got := hq.ctlWithStderr(append(strings.Fields(command), users[user]...)...)
		out := string(stderr) + string(stdout)
		for _, word := range append(words, "") {
			if got != code || !strings.Contains(out, word) {
				return out, fmt.Errorf("%s: exit code %d, want %d and %q:\n%s", command, got, code, word, out)
			}
		}
		return out, nil
	}
	soon := func(user, command string, code int, words ...string) (out string) {
		t.Helper()
		eventually(t, command, func() (err error) { out, err = try(user, command, code, words...); return err })
		t.Logf("$ fanoutctl %s\n%s", command, out)
		return out
	}
	write := func(text string) string {
		path := filepath.Join(dir, "file.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	const example, nothing = "apply -f ../deploy/fabric", "Nothing to change"

	soon("admin", "status", 3, "4 of 4 sites healthy", "no roles apply")
	eventually(t, "the budget selects the city by the label that it gets", func() error {
		out, err := try("admin", example+" --dry-run", 0, "Budget offices would be created", "+     - {days: Mon-Fri")
		if err == nil && strings.Contains(out, "Warning: budget offices") {
			err = errors.New(out)
		}
		return err
	})
	soon("ci", example, 1, "would no longer be an admin") // the last kind is refused, so none is changed
	soon("admin", "get", 0, "No settings")
	soon("admin", example, 0, "Plan south-first created", "Access access created")
	soon("admin", example+" --prune", 0, nothing)
	soon("admin", "describe hq/guangdong/shenzhen", 0, "深圳", "tier=city", "Group cities")
	soon("ci", example+" --allow-removals", 1, "permission denied")
	soon("admin", example+" --allow-removals", 0, "Removals are allowed")
	soon("admin", example, 0, nothing)
	all := soon("admin", "get -o yaml", 0)
	soon("admin", "apply --prune -f "+write(all), 0, nothing)
	soon("ci", "apply --dry-run -f "+write(strings.Replace(all, "[ci]", "[ci, other]", 1)), 0, "Access access would be changed")
	const wide = "apiVersion: fanout/v1\nkind: Budget\nmetadata: {name: all}\nspec: {groups: ['hq/**'], link: [{rate: 20Mbit/s}]}"
	hidden := strings.Replace(wide, "name: all", "name: hidden", 1)
	soon("admin", "apply -f "+write(wide+"\n---\n"+hidden), 1, "never apply")
	only := write(wide)
	soon("admin", "apply --prune -f "+only, 2, "Budget offices would be deleted", "--yes")
	soon("admin", "apply --prune --yes -f "+only, 0, "Budget offices deleted")
	soon("admin", "get", 0, "Budget  all", "Policy  shop", "Plan    south-first", "Group   cities", "Access  access")

	soon("admin", "apply -f "+write("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: asks}\n"+
		"spec: {waves: [{name: all, groups: ['**'], gates: {before: [{approval: {}}]}}]}"), 0)
	push(t, hq, "shop/web:1.4", image(t, 1<<10, 1))
	soon("ci", "promote shop/web:1.4 --as live --plan asks --yes --timeout 1d", 0)
	soon("admin", "status", 3, "Waiting for a person", "shop/web:live (1.4)", "fanoutctl rollout approve")
	var list view.Rollouts
	hq.ctlJSON(&list, append([]string{"rollout", "list"}, users["admin"]...)...)
	soon("ci", "rollout pause "+list.Rollouts[0].ID[:4], 0, "names rollout") // its role covers only some repositories
	soon("admin", "status", 3, "paused", "fanoutctl rollout show")
	soon("ci", "rollout resume shop/web", 0)
	soon("release-manager", "rollout approve shop/web:live", 0, "shop/web:live names rollout")
	soon("admin", "rollout status "+list.Rollouts[0].ID[:4], 0, "succeeded")
	soon("admin", "status", 0)

	soon("admin", "links -o json", 0, `"bytesLastMonth"`)
	soon("admin", "where shop/web:live --group nowhere", 1, "nowhere")
	push(t, hq, "base/os:1", image(t, 1<<10, 2))
	for _, ref := range []string{"shop/web:live", "base/os"} {
		if out := soon("operator-south", "where "+ref, 0, "gd-a"); strings.Contains(out, "hn-a") || strings.Contains(out, "hq-a") {
			t.Errorf("the operator sees other regions:\n%s", out)
		}
	}
	eventually(t, "status at the province", func() error {
		out, _, code := sites["gd-a"].ctlWithStderr(append([]string{"status"}, users["operator-south"]...)...)
		if code != 0 || !strings.Contains(string(out), "hq/guangdong: 2 of 2") {
			return fmt.Errorf("exit code %d: %s", code, out)
		}
		return nil
	})
	ctl := exec.CommandContext(t.Context(), filepath.Join(binaries, "fanoutctl"),
		append([]string{"--server", hq.fabric, "tree"}, users["admin"]...)...)
	ctl.Env = append(os.Environ(), "TZ=Asia/Shanghai")
	if out, err := ctl.Output(); err != nil || !strings.Contains(string(out), "+08:00") {
		t.Errorf("with TZ: %v\n%s", err, out)
	}

	sites["hn-a"].stop()
	soon("admin", "status", 3, "3 of 4 sites healthy", "fanoutctl describe hn-a")
	soon("operator-south", "status", 0, "hq/guangdong: 2 of 2 sites healthy")
	soon("operator-south", "tree", 0, "gd-a")
}
