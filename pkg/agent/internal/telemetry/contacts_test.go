package telemetry

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/tree"
)

// TestContactReporter: a loss that lasts is reported once, and so is its end. A short break, a change of a root, a state that is
// not known yet, and groups below an attached one are not reported. A link that breaks again and again is counted.
func TestContactReporter(t *testing.T) {
	e := NewEvents(nil, "hq-a", nil)
	c := &contactReporter{events: e, group: "hq", members: contacts{}, groups: contacts{}}
	begin := time.Date(2026, 11, 25, 8, 0, 0, 0, time.UTC)
	type group struct {
		name, parent, state string
		lost                bool
	}
	look := func(seconds int, member string, groups ...group) {
		v := tree.HealthView{Sites: []*treev1.SiteHealth{
			{Site: "hq-a", Group: "hq", State: "synced"}, {Site: "gd-a", Group: "hq/gd", State: "unreachable"},
		}}
		if member != "" {
			v.Sites = append(v.Sites, &treev1.SiteHealth{Site: "hq-b", Group: "hq", State: member})
		}
		for _, g := range groups {
			v.Groups = append(v.Groups, &treev1.GroupHealth{Group: g.name, Parent: g.parent, State: g.state, Lost: g.lost})
		}
		c.update(v, begin.Add(time.Duration(seconds)*time.Second))
	}
	told := 0
	expect := func(want ...string) {
		t.Helper()
		var got []string
		list, _, _ := e.Since(0)
		for _, ev := range list[told:] {
			got = append(got, ev.GetType()+" "+ev.GetReason()+" "+ev.GetMessage())
		}
		told = len(list)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	}
	well, gone := group{"hq/gd", "hq", "synced", false}, group{"hq/gd", "hq", "unreachable", true}
	city, cityGone := group{"hq/gd/fs", "hq/gd", "synced", false}, group{"hq/gd/fs", "hq/gd", "unreachable", true}

	look(0, "synced", well, city)
	look(2, "unreachable", gone, cityGone) // a short break of the member, and a change of the root
	look(4, "synced", gone, cityGone)
	look(6, "unreachable", gone, cityGone)
	look(8, "unreachable", well, city)
	expect()
	look(10, "unreachable", gone, cityGone)
	expect()
	look(12, "unreachable", gone, cityGone)
	expect("Warning MemberLost hq-b of hq does not respond any more")
	look(20, "unknown", gone, cityGone)
	expect("Warning GroupLost hq/gd is not attached to hq any more")
	look(300, "unreachable", gone, cityGone)
	expect()
	look(302, "synced", group{"hq/gd", "hq", "behind", false}, cityGone)
	expect("Normal MemberBack hq-b of hq responds again", "Normal GroupBack hq/gd is attached to hq again")

	// What has not reported since the root was elected is known only from the catalog.
	never, neverCity := group{"hq/hn", "", "unknown", true}, group{"hq/hn/cs", "", "unknown", true}
	look(400, "synced", well, city, never, neverCity)
	look(419, "synced", well, city, never, neverCity)
	never.state, neverCity.state = "unreachable", "unreachable"
	look(420, "synced", well, city, never, neverCity)
	look(430, "synced", well, city, never, neverCity)
	expect("Warning GroupLost hq/hn is not attached to hq any more")
	look(432, "synced", well, city, never)
	look(434, "", well, city) // forgotten, and the member was removed
	look(436, "synced", well, city, group{"hq/hn", "hq", "synced", false})
	expect()

	for i := range 20 {
		look(1000+20*i, "unreachable")
		look(1010+20*i, "unreachable")
		look(1012+20*i, "synced")
	}
	list, _, _ := e.Since(0)
	if n := len(list); n > 6 {
		t.Errorf("a link that flaps left %d events: %v", n, list)
	}
	for _, ev := range list {
		if (ev.GetReason() == "MemberLost" || ev.GetReason() == "MemberBack") && ev.GetCount() != 21 {
			t.Errorf("%v", ev)
		}
	}
}
