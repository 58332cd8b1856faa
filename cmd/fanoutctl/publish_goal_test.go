package main

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestPublish_Goal(t *testing.T) {
	var sites []*adminv1.SiteRef
	var groups []*adminv1.TreeGroup
	for i := range 330 {
		s := &adminv1.SiteRef{Site: fmt.Sprint("s", i), Group: fmt.Sprint("hq/g", i), State: "delivered"}
		if i < 12 {
			s.State, s.Offline = "waiting", true
		}
		if i == 11 {
			s.Outage = "the registry is in read-only mode"
		}
		sites, groups = append(sites, s), append(groups, &adminv1.TreeGroup{Group: s.Group, Members: []*adminv1.TreeMember{{}}})
	}
	var called atomic.Bool
	server := onSocket(t, &fake{tree: treeOnce(groups...), publish: func(r *publishRequest, s publishStream) error {
		called.Store(true)
		last := step(r, 2, true)
		last.Where, last.CopiesBelow = sites, []string{"s20"}
		return send(s, step(r, 2, false), last)
	}})
	for _, tc := range []struct {
		args string
		code int
		text string
	}{
		{"--skip-offline", exitOK, "318 of 330 sites delivered\n  Left out (offline): s0, s1, s2, s3, s4, s5, s6, s7, s8, s9 and 2 more\n"},
		{"--skip-offline -o json", exitOK, `"s11"],"otherGroups":[],"outages":{"s11":"the registry is in read-only mode"},"copiesBelow":["s20"]`},
		{"--skip-offline", exitOK, " and 2 more\n    s11: the registry is in read-only mode\n"},
		{"--skip-offline", exitOK, "Counted as a copy below headquarters: s20\n"},
		{"--min 95%", exitOK, "(not delivered): s0"},
		{"--min 95% --staged", exitOK, "318 of 330 sites ready\n  Left out (not ready): s0"},
		{"--min 318", exitOK, "too old"}, // the fake does not set sites_wanted
		{"--group hq/g{20,21}", exitOK, "(other groups): s0"},
		{"--skip-offline --min 99%", exitPartial, "318 sites instead of 327"},
		{"--skip-offline --group hq/g1", exitPartial, "leaves no site"},
		{"--group hq/g20 --group hq/typo", exitUsage, `"hq/typo" matches no site`},
		{"--group=", exitUsage, "--group"},
		{"--group hq/[", exitUsage, "--group"},
		{"--min 331", exitUsage, "330 sites"},
		{"--min=", exitUsage, "not valid"},
		{"--min 0%", exitUsage, "not valid"},
		{"--min 0.95", exitUsage, "not valid"},
		{"--min 101%", exitUsage, "not valid"},
		{"--staged --wait=false", exitUsage, "require --wait"},
	} {
		r := runCtl(t, append([]string{"--server", server, "publish", "app:1", "--wait"}, strings.Fields(tc.args)...)...)
		if called.Swap(false) == (tc.code == exitUsage) || r.code != tc.code || !strings.Contains(r.out+r.err, tc.text) {
			t.Errorf("%s: %+v", tc.args, r)
		}
	}
}

func TestPublish_GoalAtTimeout(t *testing.T) {
	for _, tc := range []struct {
		state  string
		copies uint32
		code   int
	}{{"delivered", 2, exitOK}, {"delivered", 1, exitTimeout}, {"waiting", 2, exitTimeout}, {"failed", 2, exitPartial}} {
		r := waitgoal.Evaluate(&adminv1.WaitGoal{MinSites: 1}, []*adminv1.SiteRef{site("a", tc.state)})
		p := publishResult{lastResponse: step(nil, tc.copies, false), goalResult: &r, err: errTimeout}
		if code, text, _ := p.verdict("app:1", true); code != tc.code {
			t.Errorf("%+v: %d, %s", tc, code, text)
		}
	}
}
