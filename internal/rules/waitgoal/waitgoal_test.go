package waitgoal

import (
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

type goal = adminv1.WaitGoal

var sites = []*adminv1.SiteRef{
	{Group: "hq", State: "delivered"},
	{Group: "hq/a", State: "delivered", Offline: true},
	{Group: "hq/a/off", State: "waiting", Offline: true},
	{Group: "hq/slow", State: "delivering"},
	{Group: "hq/staged", State: "held", Held: "sha256:1"},
	{Group: "hq/frozen", State: "held"},
	{Group: "hq/other", State: "unsubscribed"},
}

func TestJudge(t *testing.T) {
	for _, tc := range []struct {
		groups     string
		goal       *goal
		met, ended bool
	}{
		{"**", &goal{MinSites: 2}, true, true},
		{"**", &goal{MinPercent: 33}, true, true},
		{"**", &goal{MinPercent: 34}, false, false},
		{"**", &goal{MinSites: 2, SkipOffline: true}, false, false},
		{"hq/a/**", &goal{}, false, false},
		{"hq/a/**", &goal{MinSites: 3}, false, true},
		{"hq/a/**", &goal{SkipOffline: true}, true, true},
		{"hq/a/**", &goal{SkipOffline: true, MinPercent: 95}, false, true},
		{"hq/a/off", &goal{SkipOffline: true}, false, true},
		{"hq/{a,other}", &goal{}, false, true},
		{"hq/staged", &goal{}, false, true},
		{"hq/staged", &goal{Staged: true}, true, true},
		{"hq/frozen", &goal{Staged: true}, false, true},
	} {
		tc.goal.Groups = []string{tc.groups}
		if r := Evaluate(tc.goal, sites); r.IsMet() != tc.met || r.HasEnded() != tc.ended {
			t.Errorf("%v: met %t, ended %t", tc.goal, r.IsMet(), r.HasEnded())
		}
	}
}

func FuzzJudge(f *testing.F) {
	f.Add("hq/{a,b}/**", uint32(0), uint32(95), true)
	f.Fuzz(func(t *testing.T, groups string, least, percent uint32, skip bool) {
		g := &goal{Groups: []string{groups}, MinSites: least, MinPercent: percent, SkipOffline: skip}
		if Check(g) == nil && Evaluate(g, sites[2:]).IsMet() {
			t.Errorf("%v is met, but no site has the ref", g)
		}
	})
}
