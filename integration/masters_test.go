package integration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// masters is a headquarters of two registries, each with an agent, with or without a witness, and a province
// below.
type masters struct {
	t        *testing.T
	a, b, w  *site // w is nil if there is no witness
	gd       *site
	expected map[string]string // what all registries should show: ref → digest
}

const witnessRegistry = "registry: {type: none}\n"

func startMasters(t *testing.T, witness bool, more ...spec) (*masters, map[string]*site) {
	t.Helper()
	specs := []spec{{name: "hq-a", group: "hq", registry: true}, {name: "hq-b", group: "hq", registry: true}, {name: "gd-a", group: "hq/gd"}}
	if witness {
		specs = append(specs, spec{name: "hq-w", group: "hq", extra: witnessRegistry})
	}
	sites := start(t, append(specs, more...)...)
	return mastersOf(t, sites), sites
}

// mastersOf returns the masters of a running fabric.
func mastersOf(t *testing.T, sites map[string]*site) *masters {
	return &masters{t: t, a: sites["hq-a"], b: sites["hq-b"], w: sites["hq-w"], gd: sites["gd-a"], expected: map[string]string{}}
}

// other is the other master.
func (m *masters) other(s *site) *site {
	if s == m.a {
		return m.b
	}
	return m.a
}

// push pushes a new image at a master and expects it everywhere from then on.
func (m *masters) push(at *site, ref string) {
	m.t.Helper()
	m.expected[ref] = push(m.t, at, ref, image(m.t, 32<<10, 1))
}

// lead makes a master root of headquarters.
func (m *masters) lead(s *site) {
	m.t.Helper()
	eventually(m.t, s.name+" leads", func() error {
		if now := s.leads(); now == s.name {
			return nil
		}
		out, _ := s.ctl("member", "lead", s.name)
		return fmt.Errorf("%s", out)
	})
}

// equal waits until these sites show everything that was pushed, and checks that all content is there.
func (m *masters) equal(sites ...*site) {
	m.t.Helper()
	for _, s := range sites {
		for ref, digest := range m.expected {
			eventually(m.t, s.name+" shows "+ref, func() error { return head(m.t, s, ref, digest) })
		}
	}
}

// peace checks that no conflict is listed after all agents have checked what was pushed.
func (m *masters) peace() {
	m.t.Helper()
	for ref, digest := range m.expected {
		m.a.quiet(ref, digest)
	}
	var doc conflictDoc
	m.b.document(&doc, "conflicts")
	if len(doc.Conflicts) != 0 {
		m.t.Errorf("conflicts are listed: %+v", doc)
	}
}

// TestTwoMastersWithoutAWitness_Long: a group of two reports which failures it can't survive, and that is true:
// while one agent is down, the registries work, but nothing is published.
func TestTwoMastersWithoutAWitness_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	m, _ := startMasters(t, false)
	m.push(m.a, "app/web:1")
	m.equal(m.a, m.b, m.gd)
	const words = "two members and no witness: while either is down, nothing is published; a third member, such as a witness, ends that"
	for _, s := range []*site{m.a, m.b} {
		eventually(t, "tree says what two can't survive", func() error { return says(s.does("tree"), words) })
		var doc struct {
			Groups []struct{ Group, State, Reason string }
		}
		s.document(&doc, "tree", "hq")
		if g := doc.Groups[0]; g.Group != "hq" || g.State != "synced" || g.Reason != words {
			t.Errorf("tree -o json says %+v", g)
		}
		out, code := s.ctl("doctor")
		if err := says(string(out), "two members with a vote: while either is down, nothing is published", "a witness"); err != nil || code != 0 {
			t.Errorf("doctor: exit %d: %v", code, err)
		}
	}
	for _, s := range []*site{m.a, m.b} {
		other := m.other(s)
		s.kill()
		m.push(other, "app/web:without-"+s.name)
		eventually(t, other.name+" says that it has no root", func() error {
			resp, err := http.Get("http://" + other.http + "/readyz?verbose")
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			var checks map[string]string
			if err := json.NewDecoder(resp.Body).Decode(&checks); err != nil {
				return err
			}
			return says(checks["raft"], "the group has no root now")
		})
		other.knowsAlone("app/web:1", s.name)
		if _, code := other.ctl("publish", "app/web:without-"+s.name, "--timeout", "3s"); code == 0 {
			t.Error("something was published by one of two")
		}
		if _, err := remote.Head(reference(t, m.gd, "app/web:1")); err != nil {
			t.Errorf("the province's registry: %v", err)
		}
		s.start()
		m.equal(m.a, m.b, m.gd)
		m.peace()
	}
}
