package status

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/trust"
)

const wanted, other, city = "sha256:1", "sha256:2", "hq/gd/sz"

type (
	site    = treev1.SiteHealth
	pending = treev1.PendingRef
)

// record returns the record of revision 7, with changes.
func record(changes *catalogv1.Record) *catalogv1.Record {
	rec := &catalogv1.Record{Repository: "team/app", Tag: "live", Revision: 7, Target: &catalogv1.Descriptor{Digest: wanted}}
	proto.Merge(rec, changes)
	return rec
}

// TestOf changes one or two facts about a site that is synced at the revision of the record. It is long because it is
// a table.
func TestOf(t *testing.T) {
	t.Parallel()
	staged := &catalogv1.Record{Releases: []*catalogv1.Release{{Rollout: "r1", Target: &catalogv1.Descriptor{Digest: other}}}}
	expired := &catalogv1.Record{Lifecycle: &catalogv1.Lifecycle{ExpiredAt: &timestamppb.Timestamp{Seconds: 1}}}
	elsewhere := &catalogv1.Scope{} // of no repository
	const sure, unsure, shows, lacks = true, false, true, false
	for _, c := range []struct {
		name    string
		record  *catalogv1.Record
		group   Group
		site    *site
		pending *pending
		state   states.Ref
		cause   Cause
		certain bool
		shows   bool
	}{
		{"silence", nil, Group{}, nil, nil, states.Delivered, None, sure, shows},
		{"a deletion", &catalogv1.Record{Deleted: true}, Group{}, nil, nil, states.Delivered, None, sure, shows},
		{"a later wave", staged, Group{}, nil, nil, states.Held, None, sure, shows},
		{"expired", expired, Group{}, nil, nil, states.Expired, Deleted, sure, lacks},
		{"not kept", nil, Group{Unsubscribed: NotKept}, nil, &pending{State: "failed"}, states.Unsubscribed, NotKept, sure, lacks},

		{"under way", nil, Group{}, nil, &pending{State: "delivering"}, states.Delivering, Listed, sure, lacks},
		{"refused after the move", nil, Group{}, nil, &pending{State: "failed", Digest: wanted}, states.Failed, Listed, sure, lacks},
		{"held for a wave", staged, Group{}, nil, &pending{State: "held", Digest: wanted}, states.Held, Listed, sure, shows},
		{"frozen", nil, Group{}, nil, &pending{State: "held", Digest: other}, states.Held, Listed, sure, lacks},
		{"a state of a newer agent", nil, Group{}, nil, &pending{State: "new"}, "new", Listed, sure, lacks},
		{"new signatures", nil, Group{}, nil, &pending{State: "unpublished", Referrers: true}, states.Delivered, Listed, sure, shows},
		{"published, but still in the index", nil, Group{}, nil, &pending{State: "unpublished", Revision: 7, Digest: wanted},
			states.Waiting, NotReceived, sure, lacks},
		{"unreadable", nil, Group{}, nil, &pending{State: "unpublished", Unread: true}, states.Unknown, Unread, unsure, lacks},

		{"behind", nil, Group{}, &site{Revision: 6}, nil, states.Waiting, NotReceived, sure, lacks},
		{"held for an earlier record", staged, Group{}, &site{Revision: 6}, &pending{State: "held", Digest: wanted, Revision: 6},
			states.Waiting, NotReceived, sure, lacks},
		{"new signatures of an earlier image", nil, Group{}, &site{Revision: 6},
			&pending{State: "unpublished", Referrers: true, Revision: 6}, states.Waiting, NotReceived, sure, lacks},
		{"failed for an earlier record", nil, Group{}, &site{Revision: 6}, &pending{State: "failed", Revision: 6},
			states.Failed, Listed, sure, lacks},
		{"the group has just subscribed", nil, Group{Receiving: true}, nil, nil, states.Waiting, NotReceived, sure, lacks},
		{"the site has just subscribed", nil, Group{}, &site{Received: elsewhere}, nil, states.Waiting, NotReceived, sure, lacks},
		{"starting", nil, Group{}, &site{State: "degraded", Starting: true}, nil, states.Waiting, NotReceived, sure, lacks},

		{"away since its delivery", nil, Group{}, &site{State: "unreachable"}, nil, states.Delivered, None, unsure, shows},
		{"away and behind", nil, Group{}, &site{State: "unreachable", Revision: 6}, nil, states.Waiting, Silent, unsure, lacks},
		{"away after a failure", nil, Group{}, &site{State: "unreachable"}, &pending{State: "failed"}, states.Waiting, Silent, unsure, lacks},
		{"no report", nil, Group{}, &site{State: "unknown", Starting: true}, nil, states.Unknown, NoReport, unsure, lacks},

		{"cloned", nil, Group{}, &site{Cloned: true, Reason: "two agents"}, nil, states.Unknown, Cloned, unsure, lacks},
		{"another history", nil, Group{OtherHistory: true}, nil, &pending{State: "held", Digest: wanted},
			states.Unknown, OtherHistory, unsure, lacks},
		{"ahead of the reader", nil, Group{KnownUpTo: 8}, &site{Revision: 9}, nil, states.Unknown, NewerRecords, unsure, lacks},
		{"before a gap", nil, Group{}, &site{PendingFrom: 8}, nil, states.Delivered, None, sure, shows},
		{"in a gap", nil, Group{}, &site{PendingFrom: 7}, nil, states.Waiting, Backlog, unsure, lacks},
		{"put off", nil, Group{}, &site{Revision: 2, Deferred: &treev1.Deferred{Last: 8, Followed: 9}}, nil,
			states.Waiting, Backlog, unsure, lacks},
		{"out of turn", nil, Group{}, &site{Revision: 2, Deferred: &treev1.Deferred{Last: 8, Followed: 9, Except: []uint64{7}}}, nil,
			states.Delivered, None, sure, shows},
		{"newer than what is left out", nil, Group{}, &site{UnlistedBelow: 7}, nil, states.Delivered, None, sure, shows},
		{"may be left out", nil, Group{}, &site{UnlistedBelow: 8}, nil, states.Unknown, LeftUnlisted, unsure, lacks},
		{"a full list of 0.1.0", nil, Group{}, &site{PendingTotal: maxListed}, nil, states.Delivered, None, sure, shows},
		{"a full list of 0.1.0, frozen", nil, Group{Frozen: true}, &site{PendingTotal: maxListed}, nil,
			states.Unknown, LeftUnlisted, unsure, lacks},
		{"may have come back into keep", nil, Group{KeptSince: func(uint64) bool { return false }}, nil, nil,
			states.Unknown, KeepUnsure, unsure, lacks},
	} {
		h := &site{Site: "sz-a", Group: city, State: "synced", Revision: 7}
		proto.Merge(h, c.site)
		v := Of(record(c.record), c.group, Report{Site: h, Pending: c.pending})
		if v.State != c.state || v.Cause != c.cause || v.Certain != c.certain || v.IsTagCorrect() != c.shows {
			t.Errorf("%s: %s, cause %d, certain %t, shows %t; want %s, %d, %t, %t", c.name, v.State, v.Cause, v.Certain, v.IsTagCorrect(),
				c.state, c.cause, c.certain, c.shows)
		}
		if s := v.SiteRef(); states.Of(s) != v.State || v.State.IsMissing() && v.Pending == nil && s.GetReason() == "" {
			t.Errorf("%s is shown as %v", c.name, s)
		}
	}
}

// TestMissing: a site that does not keep a tag has none of its image, although it reports nothing about it.
func TestMissing(t *testing.T) {
	t.Parallel()
	h := &site{Group: city, State: "synced", Revision: 7}
	for _, c := range []struct {
		group   Group
		pending *pending
		want    int64
	}{
		{Group{}, nil, 0}, {Group{Unsubscribed: NotKept}, nil, 100}, {Group{Receiving: true}, nil, 100},
		{Group{}, &pending{State: "held"}, 0}, {Group{}, &pending{State: "waiting"}, 100},
		{Group{}, &pending{State: "delivering", BytesLeft: 30}, 30},
	} {
		if got := Of(record(nil), c.group, Report{Site: h, Pending: c.pending}).MissingBytes(100); got != c.want {
			t.Errorf("%+v, %v: %d bytes are missing, want %d", c.group, c.pending, got, c.want)
		}
	}
}

// TestOf_Answer: a site that counts as delivered by its report stays so only if its own answer agrees.
func TestOf_Answer(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, own string
		answer    trust.Receipt
		want      states.Ref
	}{
		{"the same", "hq", trust.Receipt{Revision: 7, Digest: wanted, Asked: true, Shown: wanted}, states.Delivered},
		{"lost just now", "hq", trust.Receipt{Revision: 7, Digest: wanted, Asked: true}, states.Waiting},
		{"an accepted change", "hq", trust.Receipt{Revision: 7, Digest: other, Accepted: true}, states.Accepted},
		{"the record before", "hq", trust.Receipt{Revision: 6, Digest: other}, states.Waiting},
		{"an altered record", "hq", trust.Receipt{Revision: 7, Digest: other}, states.Drifted},
		{"a record that only the site has", "hq", trust.Receipt{Revision: 8, Digest: other}, states.Drifted},
		{"a record that a province lacks", "hq/gd", trust.Receipt{Revision: 8, Digest: other}, states.Delivered},
	} {
		report := Report{Site: &site{Site: "sz-a", Group: city, State: "synced", Revision: 7}, Answer: &c.answer}
		if s := Of(record(nil), Group{Reader: c.own}, report).SiteRef(); states.Of(s) != c.want {
			t.Errorf("%s: %v, want %s", c.name, s, c.want)
		}
	}
}

// TestOf_Hop: the verdict of a site about itself counts, unless the reader knows better.
func TestOf_Hop(t *testing.T) {
	t.Parallel()
	type hop = adminv1.WhyHop
	purge := &catalogv1.Record{Deleted: true, Lifecycle: &catalogv1.Lifecycle{Purged: []string{wanted}}}
	purged := &site{Purges: &treev1.PurgeReport{Revision: 7, Done: []uint64{7}}}
	for _, c := range []struct {
		name   string
		record *catalogv1.Record
		group  Group
		site   *site
		hop    *hop
		want   states.Ref
		purge  string
	}{
		{"newer than the report", nil, Group{}, &site{Revision: 6}, nil, states.Delivered, ""},
		{"failed since the report", nil, Group{}, nil, &hop{State: "failed"}, states.Failed, ""},
		{"about the record before", nil, Group{}, nil, &hop{Revision: 6, Digest: other}, states.Waiting, ""},
		{"about an altered record", nil, Group{Newest: true}, nil, &hop{Digest: other}, states.Drifted, ""},
		{"about a later record", nil, Group{}, nil, &hop{Revision: 8, Digest: other}, states.Delivered, ""},
		{"of another history", nil, Group{OtherHistory: true}, nil, nil, states.Unknown, ""},
		{"of one of two clones", nil, Group{}, &site{Cloned: true}, nil, states.Unknown, ""},
		{"purged", purge, Group{}, purged, nil, states.Delivered, states.Purged},
		{"purged, but back again", purge, Group{}, purged, &hop{State: "waiting"}, states.Waiting, states.PurgeWaits},
		{"only the tag is deleted", purge, Group{}, &site{Revision: 6}, nil, states.Waiting, states.PurgeWaits},
	} {
		r := Report{Site: &site{Site: "sz-a", Group: city, State: "synced", Revision: 7}, Hop: &hop{State: "delivered", Revision: 7, Live: true}}
		proto.Merge(r.Site, c.site)
		proto.Merge(r.Hop, c.hop)
		if v := Of(record(c.record), c.group, r); v.State != c.want || v.Purge != c.purge {
			t.Errorf("%s: %s, purge %q; want %s, %q", c.name, v.State, v.Purge, c.want, c.purge)
		}
	}
}
