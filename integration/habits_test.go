package integration

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestHabits_RegionalOperator: at headquarters, the commands known from kubectl show an operator only the own region.
func TestHabits_RegionalOperator(t *testing.T) {
	t.Parallel()
	issue := newAuthority(t)
	secured := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name))}
	}
	hq := start(t, secured("hq-a", "hq"), secured("gd-a", "hq/gd"), secured("hn-a", "hq/hn"))["hq-a"]

	alice := userFlags(issue("--user", "alice"))
	bob := userFlags(issue("--user", "bob"))
	run := func(user []string, command string) (text string, code int) {
		out, errs, code := hq.ctlWithStderr(slices.Concat(user, strings.Fields(command))...)
		return strings.Join(strings.Fields(string(out)+string(errs)), " "), code
	}

	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(uiSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the roles apply", func() error {
		if text, code := run(alice, "apply -f "+file); code != 0 {
			return errors.New(text)
		}
		return nil
	})
	eventually(t, "both provinces report", func() error {
		if text, code := run(alice, "get sites gd-a hn-a"); code != 0 {
			return errors.New(text)
		}
		return nil
	})

	push(t, hq, "shop/web:1.0", image(t, 1<<10, 1))
	eventually(t, "the release ends", func() error {
		if text, code := run(alice, "promote shop/web:1.0 --as live --yes --wait"); code != 0 {
			return errors.New(text)
		}
		return nil
	})

	for _, c := range []struct {
		command        string
		code           int
		want, unwanted string
	}{
		{"whoami", 0, "User: bob Agent: hq-a of hq ROLE USERS GROUPS OR REPOSITORIES operator bob hq/gd/**", "alice"},
		{"get sites", 0, "gd-a hq/gd", "hn-a"},
		{"get versions", 0, "APPLICATION GD shop/web:live 1.0", "HN"},
		{"get versions shop/web -o json", 0, `"gd-a"`, "hn"},
		{"get versions shop/api", 1, `no application "shop/api"`, "hn"},
		{"get site hn-a", 1, `no site "hn-a" is known here`, "hq/hn"},
		{"describe site gd-a", 0, "Site gd-a", "hn-a"},
		{"describe site hn-a", 1, "bob is not allowed to view", "hq/hn"},
		{"describe site hn-b", 1, "is known here", "hn-a"},
		{"describe site hq/hn", 1, "not a site", "hn-a"},
		{"describe group hn-a", 1, "not a group", "hq/hn"},
	} {
		text, code := run(bob, c.command)
		if code != c.code || !strings.Contains(text, c.want) || strings.Contains(text, c.unwanted) {
			t.Errorf("%s: exit %d: %s", c.command, code, text)
		}
	}
}
