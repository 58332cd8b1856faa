package local

import (
	"testing"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestProgress_HeldIsOfItsRevision: "held" applies to one revision. A later one may need other content, so
// it is waiting until it was checked.
func TestProgress_HeldIsOfItsRevision(t *testing.T) {
	web := catalog.Ref{Repository: "prod/web", Tag: "stable"}
	p := NewProgress("gd-a")
	p.Update(web, func(r *treev1.PendingRef) { r.Revision, r.State, r.Reason = 5, "held", "waits for a wave" }, true)
	p.Want(web, 5)
	if list, _ := p.Snapshot(); list[web.String()].GetState() != "held" {
		t.Error("the same record is no longer held")
	}
	p.Want(web, 6)
	if list, _ := p.Snapshot(); list[web.String()].GetState() != "waiting" || list[web.String()].GetReason() != "" {
		t.Errorf("a later record: %v", list[web.String()])
	}
}
