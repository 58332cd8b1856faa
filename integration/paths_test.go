package integration

import (
	"fmt"
	"strings"
	"testing"
)

// parentOf returns the group to which a group is attached, and why it is degraded.
func (s *site) parentOf(group string) (parent, reason string) {
	var tree struct {
		Groups []struct{ Group, Parent, Reason string }
	}
	if _, err := s.ask(&tree, "tree"); err != nil {
		return "", err.Error()
	}
	for _, g := range tree.Groups {
		if g.Group == group {
			return g.Parent, g.Reason
		}
	}
	return "", ""
}

// attachedTo waits until a group's own agent reports that it is attached to a parent.
func attachedTo(t testing.TB, s *site, parent string) {
	t.Helper()
	within(t, 2*waitLimit, s.group+" attaches to "+parent, func() error {
		if p, why := s.parentOf(s.group); p != parent {
			return fmt.Errorf("it is attached to %q: %s", p, why)
		}
		return nil
	})
}

// TestFallbackParents: a whole province is down. Its city attaches to headquarters, gets what is pushed, and
// returns to the province when that is back. The city's records are not sent again, and no content is
// transferred twice, whatever its route.
func TestFallbackParents(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", counted: true}, spec{name: "gd-b", group: "hq/gd", counted: true},
	)
	hq, province := sites["hq-a"], []*site{sites["gd-a"], sites["gd-b"]}
	city := lay(t, province[0], spec{name: "sz-a", group: "hq/gd/sz", extra: "subscribe: {repositories: [\"app/**\"]}\n", hurried: true})
	city.parents = []string{province[0].advertised(), province[1].advertised()}
	city.fallback = []string{hq.advertised()}
	city.start()
	t.Cleanup(city.stop)
	city.waitReady()

	shared := layer(t, 2*mib)
	digests := map[string]string{}
	publish := func(ref string) {
		t.Helper()
		digests[ref] = push(t, hq, ref, with(t, image(t, mib, 1), shared))
		shows(t, city, ref, digests[ref])
	}
	publish("app/web:1")
	hq.quiet("app/web:1", digests["app/web:1"])
	fromProvince := func() int64 { return province[0].link.down.Load() + province[1].link.down.Load() }
	fromHQ := func() int64 { return hq.link.down.Load() }

	for _, s := range province {
		s.kill()
	}
	before := fromHQ()
	attachedTo(t, city, "hq")
	publish("app/web:2")
	publish("app/web:3")
	// The layer that they share with the first image is there already.
	between(t, "from headquarters to the city", fromHQ()-before, 2*mib, framed(2*mib)+chatter)

	for _, s := range province {
		s.start()
	}
	attachedTo(t, city, "hq/gd")
	for ref, digest := range digests {
		for _, s := range province {
			shows(t, s, ref, digest)
		}
		hq.quiet(ref, digest)
	}
	before = fromProvince()
	publish("app/web:4")
	hq.quiet("app/web:4", digests["app/web:4"])
	// To the other member and to the city.
	between(t, "from the province", fromProvince()-before, 2*mib, framed(2*mib)+2*chatter)
	// The province got what it had missed, and nothing was sent to the city again.
	for _, s := range append(province, hq) {
		if n := s.metric("fanout_tree_resyncs_sent_total"); n != 0 {
			t.Errorf("%s sent %v resyncs", s.name, n)
		}
	}
}

// resubscribed restarts a site with another subscription.
func (s *site) resubscribed(patterns ...string) {
	s.t.Helper()
	s.stop()
	s.extra = fmt.Sprintf("subscribe: {repositories: [\"%s\"]}\n", strings.Join(patterns, `", "`))
	s.start()
	s.waitReady()
}
