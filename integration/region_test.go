package integration

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestRegionalOperator: headquarters answers the everyday questions of an operator for that person's region.
func TestRegionalOperator(t *testing.T) {
	t.Parallel()
	issue := newAuthority(t)
	site := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name))}
	}
	sites := start(t, site("hq-a", "hq"), site("gd-a", "hq/guangdong"), site("hunan-a", "hq/hunan"))
	hq, admin, south := sites["hq-a"], userFlags(issue("--user", "admin")), userFlags(issue("--user", "south"))
	ask := func(user []string, line string) string {
		t.Helper()
		out, stderr, code := hq.ctlWithStderr(append(strings.Fields(line), user...)...)
		if code != 0 && code != 3 {
			t.Errorf("%s: exit code %d: %s", line, code, stderr)
		}
		return string(out) + string(stderr)
	}
	digest := push(t, hq, "shop/web:1", image(t, 100, 1))
	waitServes(t, sites["gd-a"], "shop/web:1", digest)
	waitServes(t, sites["hunan-a"], "shop/web:1", digest)
	settings := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(settings, []byte(regionalSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	ask(admin, "apply -f "+settings)
	ask(admin, "promote shop/web:1 --as live --yes --wait")

	for question, want := range map[string]string{
		"status": "hq/guangdong", "tree": "gd-a", "tree Canton": "gd-a", "links": "hq/guangdong", "images": "shop/web",
		"where shop/web:live": "gd-a", "why shop/web:live Canton": "gd-a", "describe gd-a": "hq/guangdong",
		"describe shop/web:live": digest, "rollout list": "shop/web", "rollout status shop/web:live": "hq/guangdong",
	} {
		if got := ask(south, question+" -o json"); !strings.Contains(got, want) || strings.Contains(got, "hunan") {
			t.Errorf("%s lacks %q, or names another region: %s", question, want, got)
		}
	}
	for _, question := range []string{"tree hq/hunan", "describe hunan-a", "why shop/web:live hunan", "doctor --test-notify"} {
		if out, _, code := hq.ctlWithStderr(append(strings.Fields(question), south...)...); code == 0 || len(out) > 0 {
			t.Errorf("%s is answered: %s", question, out)
		}
	}
}

const regionalSettings = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [admin]}
  - {role: operator, users: [south], groups: ["hq/guangdong/**"]}
---
apiVersion: fanout/v1
kind: Group
metadata: {name: guangdong}
spec: {groups: [hq/guangdong], displayName: Canton}
`
