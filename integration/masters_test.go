package integration

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestTwoMastersWithoutAWitness_Long: a group of two reports which failures it can't survive, and that is true:
// while one agent is down, the registries work, but nothing is published.
func TestTwoMastersWithoutAWitness_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	m, _ := startMasters(t, false)
	m.push(m.a, "app/web:1")
	m.waitServeAll(m.a, m.b, m.gd)
	const words = "two members and no witness: while either is down, nothing is published; a third member, such as a witness, ends that"
	for _, s := range []*site{m.a, m.b} {
		eventually(t, "tree says what two can't survive", func() error { return checkContains(s.mustCtl("tree"), words) })
		var doc struct {
			Groups []struct{ Group, State, Reason string }
		}
		s.ctlJSON(&doc, "tree", "hq")
		if g := doc.Groups[0]; g.Group != "hq" || g.State != "synced" || g.Reason != words {
			t.Errorf("tree -o json says %+v", g)
		}
		out, code := s.ctl("doctor")
		if err := checkContains(string(out), "two members with a vote: while either is down, nothing is published", "a witness"); err != nil || code != 0 {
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
			return checkContains(checks["raft"], "the group has no root now")
		})
		other.requireLocalStatus("app/web:1", s.name)
		if _, code := other.ctl("publish", "app/web:without-"+s.name, "--timeout", "3s"); code == 0 {
			t.Error("something was published by one of two")
		}
		if _, err := remote.Head(reference(t, m.gd, "app/web:1")); err != nil {
			t.Errorf("the province's registry: %v", err)
		}
		s.start()
		m.waitServeAll(m.a, m.b, m.gd)
		m.requireNoConflicts()
	}
}
