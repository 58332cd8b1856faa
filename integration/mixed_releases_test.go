package integration

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestSubscribeAcrossReleases_Long: a city subscribes to more, and therefore its province does, too. That works
// whichever of the three groups runs the first release.
func TestSubscribeAcrossReleases_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	old := filepath.Join(releasePrograms(t, storageFormats[0].commit), "fanoutd")
	for _, group := range [][]string{{"hq-a"}, {"gd-a"}, {"sz-a"}, {"hq-a", "gd-a"}, {"gd-a", "sz-a"}, {"hq-a", "sz-a"}} {
		t.Run(strings.Join(group, " "), func(t *testing.T) {
			use := func(s *site) {
				if slices.Contains(group, s.name) {
					s.binary = old
				}
			}
			const few = "subscribe: {repositories: [\"app/**\"]}\n"
			sites := start(t,
				spec{name: "hq-a", group: "hq", laid: use},
				spec{name: "gd-a", group: "hq/gd", extra: few, laid: use},
				spec{name: "sz-a", group: "hq/gd/sz", extra: few, laid: use},
			)
			hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
			app := push(t, hq, "app/web:1", image(t, 1<<10, 1))
			db := push(t, hq, "db/main:1", image(t, 1<<10, 1))
			waitServes(t, city, "app/web:1", app)
			city.resubscribe("app/**", "db/**")
			waitServes(t, province, "db/main:1", db)
			waitServes(t, city, "db/main:1", db)
			for _, ref := range []string{"app/web:1", "db/main:1"} {
				waitServes(t, city, ref, push(t, hq, ref, image(t, 1<<10, 1)))
			}
			city.resubscribe("db/**")
			waitServes(t, city, "db/main:1", push(t, hq, "db/main:1", image(t, 1<<10, 1)))
		})
	}
}

// TestSecuredAcrossReleases_Long: with certificates, agents and commands of the first release work with today's. Records
// are signed, which old agents ignore.
func TestSecuredAcrossReleases_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	old := releasePrograms(t, storageFormats[0].commit)
	for _, olds := range [][]string{{"hq-a", "hq-b"}, {"hq-b"}, {"gd-a"}, {"sz-a"}} {
		t.Run(strings.Join(olds, " "), func(t *testing.T) {
			m := newMixed(t, old, olds...)
			m.delivers()
			m.promotes("prod/web:1")
			if slices.Contains(olds, "hq-b") {
				for _, root := range []string{"hq-b", "hq-a"} { // whichever release leads the group
					m.leads(root)
					m.delivers()
				}
			} else {
				m.signedReceipts(olds[0])
			}
		})
	}
}

// mixed is a tree with certificates, in which some agents run the first release.
type mixed struct {
	t     *testing.T
	tools []tool // fanoutctl of both releases
	user  []string
	keys  string
	sites map[string]*site
	n     int // pushes
}

func newMixed(t *testing.T, old string, olds ...string) *mixed {
	issue := newAuthority(t)
	m := &mixed{t: t, tools: []tool{{t, old}, {t, binaries}}, user: userFlags(issue("--user", "alice")), keys: filepath.Join(t.TempDir(), "trust")}
	if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), "trust", "init", "--dir", m.keys).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	site := func(name, group, key string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name)), laid: func(s *site) {
			if slices.Contains(olds, name) {
				s.binary = filepath.Join(old, "fanoutd")
			} else {
				s.extra += "trust: {root: " + m.keys + "/root.pub" + key + "}\n"
			}
		}}
	}
	key := ", key: " + m.keys + "/signing.key"
	m.sites = start(t, site("hq-a", "hq", key), site("hq-b", "hq", key), site("gd-a", "hq/gd", ""), site("sz-a", "hq/gd/sz", ""))
	return m
}

// does runs a command of one release with the certificate of a user.
func (m *mixed) does(c tool, at string, args ...string) []byte {
	m.t.Helper()
	return c.mustRun(m.sites[at], slices.Concat(m.user, args)...)
}

// delivers pushes an image at each master, and asks all agents about it with the commands of both releases.
func (m *mixed) delivers() {
	m.t.Helper()
	for _, at := range []string{"hq-a", "hq-b"} {
		m.n++
		ref := "app/web:" + strings.Repeat("i", m.n)
		digest := push(m.t, m.sites[at], ref, image(m.t, 1<<14, 2))
		for _, s := range m.sites {
			waitServes(m.t, s, ref, digest)
			for _, c := range m.tools {
				if out := m.does(c, s.name, "tree"); !strings.Contains(string(out), "sz-a") {
					m.t.Errorf("tree of %s at %s: %s", c.dir, s.name, out)
				}
				m.does(c, s.name, "where", ref)
			}
		}
	}
}

// promotes starts a rollout with the old command and waits for its end with the new one.
func (m *mixed) promotes(ref string) {
	m.t.Helper()
	digest := m.staged(ref)
	m.does(m.tools[0], "hq-a", "promote", ref, "--yes", "--wait")
	waitServes(m.t, m.sites["sz-a"], ref, digest)
}

// staged pushes an image whose tag moves only with a rollout.
func (m *mixed) staged(ref string) (digest string) {
	m.t.Helper()
	file := filepath.Join(m.t.TempDir(), "policies.yaml")
	if err := os.WriteFile(file, []byte(oldPolicies), 0o600); err != nil {
		m.t.Fatal(err)
	}
	m.does(m.tools[1], "hq-a", "policy", "apply", "-f", file)
	digest = push(m.t, m.sites["hq-a"], ref, image(m.t, 1<<14, 1))
	m.does(m.tools[1], "hq-a", "publish", ref)
	return digest
}

func (m *mixed) leads(name string) {
	m.t.Helper()
	eventually(m.t, name+" leads headquarters", func() error {
		_, err := m.tools[1].run(m.sites["hq-a"], slices.Concat(m.user, []string{"member", "lead", name})...)
		return err
	})
}

// signedReceipts lets headquarters count only what sites sign. A rollout waits for the old agent then, says so, and
// goes on when it is upgraded.
func (m *mixed) signedReceipts(old string) {
	t := m.t
	t.Helper()
	for _, name := range []string{"hq-a", "hq-b"} {
		s := m.sites[name]
		s.stop()
		s.extra = strings.Replace(s.extra, "trust: {", "trust: {records: signed, ", 1)
		s.start()
	}
	m.sites["hq-a"].waitReady()
	m.sites["hq-b"].waitReady()
	digest := m.staged("prod/web:2")
	var started struct{ ID string }
	if err := json.Unmarshal(m.does(m.tools[1], "hq-a", "promote", "prod/web:2", "--yes", "-o", "json"), &started); err != nil {
		t.Fatal(err)
	}
	shown := func() (text string, r shownRollout) {
		t.Helper()
		out := m.does(m.tools[1], "hq-a", "rollout", "show", started.ID, "-o", "json")
		if err := json.Unmarshal(out, &r); err != nil {
			t.Fatal(err)
		}
		return string(out), r
	}
	eventually(t, "the rollout says which agent is too old", func() error {
		text, r := shown()
		if r.Phase == "succeeded" || !strings.Contains(text, "too old to sign receipts: upgrade it") {
			return errors.New(text)
		}
		return nil
	})
	s := m.sites[old]
	s.stop()
	s.binary = ""
	s.start()
	eventually(t, "the rollout succeeds", func() error {
		if text, r := shown(); r.Phase != "succeeded" {
			return errors.New(text)
		}
		return nil
	})
	waitServes(t, m.sites["sz-a"], "prod/web:2", digest)
}
