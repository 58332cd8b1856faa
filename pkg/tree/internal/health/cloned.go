package health

import (
	"cmp"
	"maps"
	"strings"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
)

// SetCloned sets the sites and groups that several agents claim to be, each with the reason for readers. It replaces
// what was set before. The reports of those sites stay as they are, and count again afterwards.
func (t *Table) SetCloned(reasons map[string]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if maps.Equal(reasons, t.clonedReasons) {
		return
	}
	before := t.clonedReasons
	t.clonedReasons = reasons
	for _, e := range t.sites {
		if h, _ := e.msg.(*treev1.SiteHealth); e.hasMessage() && clonedReason(before, h) != clonedReason(reasons, h) {
			t.bump(e)
		}
	}
	t.Changed.Notify()
}

// clonedReason looks a site up by its name and by its group. Only paths have a slash; that of headquarters has none,
// and may be the name of a site.
func clonedReason(reasons map[string]string, h *treev1.SiteHealth) string {
	if !strings.Contains(h.GetGroup(), "/") {
		return reasons[h.GetSite()]
	}
	return cmp.Or(reasons[h.GetSite()], reasons[h.GetGroup()])
}

// maskIfCloned returns a site's health, or what is left of it if it is not known which agent is the site. With revision
// 0 no reader takes anything for delivered there, whatever the reader's version.
func (t *Table) maskIfCloned(h *treev1.SiteHealth) *treev1.SiteHealth {
	reason := clonedReason(t.clonedReasons, h)
	if reason == "" {
		return h
	}
	h = proto.CloneOf(h)
	h.Cloned = true
	h.Revision = 0
	h.Deferred = nil
	h.Reason = reason
	h.Trouble = nil
	h.StateSince = nil
	h.Diverged = false
	if h.State != Unreachable && h.State != Unknown {
		h.State = string(states.Degraded)
	}
	return h
}
