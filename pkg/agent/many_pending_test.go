package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestManyPending: headquarters knows each ref of a site that lacks more than it lists, and how many they are.
func TestManyPending(t *testing.T) { inWorld(t, testManyPending) }

func testManyPending(t *testing.T) {
	const many = 210
	gates := map[string]*gate{"hq/gd": newGate(t, embeddedRegistry(t))}
	sites := runTreeWith(t, gates, map[string]string{"hq/gd": "mode: shadow\n"}, "hq", "hq/gd")
	hq := sites["hq"]
	central, province := newCountingRegistry(t, "http://"+hq.reg), newCountingRegistry(t, "http://"+sites["hq/gd"].reg)
	for _, c := range []*countingRegistry{province, central} {
		c.put(t, "app/first", "1", annotatedIndex("first"))
	}
	hq.reportsAt("app/first:1", "s1", "delivered")
	province.put(t, "old/app0", "0", annotatedIndex("another"))
	for i := range many {
		central.put(t, fmt.Sprint("old/app", i%10), fmt.Sprint(i), annotatedIndex("old"))
	}
	eventually(t, "the tree has the numbers", func() error {
		m := hq.overview.Tree("hq/gd").GetGroups()[0].GetMembers()[0]
		if m.GetState() != "synced" || m.GetAcceptedMissing() != many-1 || m.GetAcceptedChanged() != 1 {
			return fmt.Errorf("%v", m)
		}
		return nil
	})
	if n := hq.sumMetric("fanout_site_accepted_refs", "missing"); n != many-1 {
		t.Errorf("the metric has %d", n)
	}
	if s := hq.stateAt("app/first:1", "s1"); s.GetState() != "delivered" {
		t.Errorf("the oldest ref: %v", s)
	}
	all := &recordingStream[adminv1.PendingResponse]{ctx: t.Context()}
	must(t, hq.admin.Pending(&adminv1.PendingRequest{Site: "s1", All: true}, all))
	var refs []*adminv1.PendingAtSite
	for _, r := range all.all {
		refs = append(refs, r.GetRefs()...)
	}
	if len(refs) != many {
		t.Errorf("%d refs are listed", len(refs))
	}
	for _, r := range refs {
		if r.GetAt().GetState() != "accepted" || !strings.HasPrefix(r.GetAt().GetReason(), "would deliver sha256:") {
			t.Fatal(r)
		}
	}
}

// TestAccepted_NewRecord: a difference is accepted for one record. A command that waits for the next one does
// not end because of it.
func TestAccepted_NewRecord(t *testing.T) { inWorld(t, testAcceptedNewRecord) }

func testAcceptedNewRecord(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	hq.push("app/web:1")
	hq.reportsAt("app/web:1", "s0", "delivered")
	ref := refOf("app/web:1")
	raw, _ := hq.desired.Record(ref)
	behind := &treev1.SiteHealth{Site: "s0", Group: "hq", State: "synced", Revision: raw.GetRevision() - 1}
	// A worker that looks at the ref again ends the difference, so each attempt reports it.
	eventually(t, "it waits before the site has the record", func() error {
		hq.refs.Leave(ref, raw.GetRevision(), refs.Difference{State: refs.Accepted, Reason: "deleted here"})
		accepted := hq.stateAt("app/web:1", "s0")
		s := hq.overview.SiteRef(hq.Node.Health(ref), behind, ref, raw)
		if accepted.GetState() != "accepted" || s.GetState() != "waiting" {
			return fmt.Errorf("with the record %v, before it %v", accepted, s)
		}
		return nil
	})
	eventually(t, "it waits before the site has decided on the record", func() error {
		hq.refs.Leave(ref, raw.GetRevision(), refs.Difference{State: refs.Accepted, Reason: "deleted here"})
		hq.refs.Want(ref, raw.GetRevision()+1)
		if p := hq.refs.Pending(ref); p.GetState() != "waiting" {
			return fmt.Errorf("it is %v", p)
		}
		return nil
	})
}
