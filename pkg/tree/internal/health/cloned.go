package health

import (
	"cmp"
	"maps"
	"strings"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
)

// A site is cloned if several agents claim to be that site, for example after a machine was copied. A group is
// cloned if several agents claim to lead it. No program can tell which agent is the real one, so the reports of
// neither count.

// SetCloned replaces the set of cloned sites and groups. reasons maps the name of a site, or the path of a
// group, to the reason that readers get. The stored reports of those sites are not changed, so they count
// again when the clone is gone.
func (t *Table) SetCloned(reasons map[string]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if maps.Equal(reasons, t.clonedReasons) {
		return
	}

	before := t.clonedReasons
	t.clonedReasons = reasons

	// If the reason of a site has changed, bump its entry, so that the readers of Diff get the site again.
	for _, e := range t.sites {
		h, _ := e.msg.(*treev1.SiteHealth)
		if e.hasMessage() && clonedReason(before, h) != clonedReason(reasons, h) {
			t.bump(e)
		}
	}
	t.Changed.Notify()
}

// clonedReason returns why a site or its group counts as cloned, or "" if neither does.
func clonedReason(reasons map[string]string, h *treev1.SiteHealth) string {
	// For a site of headquarters, look up only the site. The path of headquarters has no slash, so it could be
	// mistaken for the name of a cloned site.
	isAtHeadquarters := !strings.Contains(h.GetGroup(), "/")
	if isAtHeadquarters {
		return reasons[h.GetSite()]
	}
	return cmp.Or(reasons[h.GetSite()], reasons[h.GetGroup()])
}

// maskIfCloned returns a site's health. If the site is cloned, it returns a copy that reports the clone and no
// progress. The copy has revision 0, so that no reader treats any ref as delivered there, whatever version the
// reader runs.
func (t *Table) maskIfCloned(h *treev1.SiteHealth) *treev1.SiteHealth {
	reason := clonedReason(t.clonedReasons, h)
	if reason == "" {
		return h
	}

	h = proto.CloneOf(h)
	h.Cloned = true

	// Remove the progress. Deferred has the progress of a site that puts off part of its backlog.
	h.Revision = 0
	h.Deferred = nil

	// Replace the site's own account of its state.
	h.Reason = reason
	h.Trouble = nil
	h.StateSince = nil
	h.Diverged = false
	if h.State != Unreachable && h.State != Unknown {
		h.State = string(states.Degraded)
	}
	return h
}
