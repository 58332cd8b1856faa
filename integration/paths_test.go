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

// resubscribed restarts a site with another subscription.
func (s *site) resubscribed(patterns ...string) {
	s.t.Helper()
	s.stop()
	s.extra = fmt.Sprintf("subscribe: {repositories: [\"%s\"]}\n", strings.Join(patterns, `", "`))
	s.start()
	s.waitReady()
}
