package integration

import (
	"os"
	"path/filepath"
	"testing"
)

// wipe removes the registries and spools of sites, but not what their agents have stored about them.
func wipe(t testing.TB, sites ...*site) {
	t.Helper()
	for _, s := range sites {
		s.kill()
	}
	for _, s := range sites {
		dirs := []string{filepath.Join(s.dir, "store", "spool"), filepath.Join(s.dir, "registry")}
		if s.own != nil {
			s.own.kill()
			dirs[1] = s.own.Dir
		}
		for _, dir := range dirs {
			if _, err := os.Stat(dir); err != nil {
				t.Fatal(err)
			}
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, s := range sites {
		if s.own != nil {
			s.own.start()
		}
		s.start()
	}
}

// TestReverseFetchWithCertificates_Long: all three members of headquarters lose their registries. One of them has
// connections to the groups below, and the others get the content through it.
func TestReverseFetchWithCertificates_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	issue := newAuthority(t)
	specs := []spec{
		{name: "hq-a", group: "hq"}, {name: "hq-b", group: "hq"}, {name: "hq-c", group: "hq"}, {name: "gd-a", group: "hq/gd"}, {name: "gd-b", group: "hq/gd"}, {name: "gd-c", group: "hq/gd"},
	}
	for i, sp := range specs {
		specs[i].extra = tlsConfig(issue("--group", sp.group, "--site", sp.name))
	}
	sites := start(t, specs...)
	hq := []*site{sites["hq-a"], sites["hq-b"], sites["hq-c"]}
	const ref = "app/web:1"
	digest := push(t, hq[0], ref, image(t, 2*mib, 2))
	for _, s := range sites {
		waitServes(t, s, ref, digest)
	}
	wipe(t, append(hq, sites["gd-a"])...)
	for _, s := range sites {
		waitServes(t, s, ref, digest)
		requireComplete(t, s, ref, digest)
	}
}
