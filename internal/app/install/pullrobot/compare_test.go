package pullrobot

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/pkg/harbor"
)

func TestCompare(t *testing.T) {
	revoked := time.Date(2026, 5, 1, 0, 0, 0, 0, time.UTC)
	valid, withdrawn := revoked.Add(time.Hour), revoked.Add(2*time.Hour)
	marked := func(secret time.Time) *harbor.Robot { return &harbor.Robot{Description: Mark{Secret: secret}.String()} }
	recorded := func(secret time.Time) *harbor.Robot { return &harbor.Robot{Description: WithRecord("ours", secret)} }
	var projects []harbor.ProjectDetails
	for _, name := range []string{"library", "fanout", "payroll", "shop"} {
		projects = append(projects, harbor.ProjectDetails{Project: harbor.Project{Name: name}})
	}
	projects[0].Metadata.Public = "true"

	// By default, robot$ci is valid everywhere, and both the account and the robot at hq/gd may pull from shop.
	for i, c := range []struct {
		name, group, validAt, allows, pulls string
		robot                               *harbor.Robot
		hidden                              bool
		want                                problem.RobotState
	}{
		{robot: marked(valid)},
		{want: problem.RobotMissing},
		{group: "hq", want: problem.RobotMissing},
		{robot: marked(time.Time{}), want: problem.RobotMissing},
		{allows: "later/**"},
		{validAt: "hq/hn"},
		{validAt: "hq/hn", robot: &harbor.Robot{}},
		{validAt: "hq/hn", robot: marked(valid), want: problem.RobotRevoked},
		{hidden: true, want: problem.RobotNotVisible},
		{name: "nodes", hidden: true, want: problem.RobotImpossible},
		{allows: "shop/web", want: problem.RobotImpossible},
		{name: "robot$shop+ci", allows: "**", robot: marked(valid), want: problem.RobotImpossible},
		{robot: marked(revoked), want: problem.RobotSecretRevoked},
		{robot: marked(withdrawn), want: problem.RobotSecretRevoked},
		{pulls: "*", robot: marked(valid), want: problem.RobotTooWide},
		{allows: "shop/** payroll/**", robot: marked(valid), want: problem.RobotTooNarrow},
		{allows: "**", pulls: "payroll shop", robot: marked(valid)},

		{group: "hq", robot: recorded(valid)},
		{group: "hq", robot: recorded(revoked), want: problem.RobotSecretRevoked},
		{group: "hq", robot: &harbor.Robot{Updated: revoked}, want: problem.RobotSecretRevoked},
		{group: "hq", robot: &harbor.Robot{Updated: valid}, want: problem.RobotSecretNotVerified},
		{group: "hq", validAt: "hq/hn", pulls: "*", robot: recorded(valid)},
		{group: "hq", validAt: "hq/hn", robot: &harbor.Robot{Disable: true, Updated: valid}, want: problem.RobotDisabled},
		{group: "hq", robot: &harbor.Robot{ExpiresAt: 1, Updated: valid}, want: problem.RobotDisabled},
		{group: "hq", robot: &harbor.Robot{Disable: true, Description: WithRecord("", revoked)}, want: problem.RobotMissing},
		{group: "hq", name: "robot$shop+ci", allows: "**", robot: recorded(valid), want: problem.RobotTooNarrow},
	} {
		name := cmp.Or(c.name, "robot$ci")
		account := &catalogv1.PullAccount{Name: name, Groups: []string{cmp.Or(c.validAt, "hq/**")},
			Repositories: strings.Fields(cmp.Or(c.allows, "shop/**")), Secrets: []*catalogv1.PullSecret{{CreatedAt: timestamppb.New(valid)}}}
		site := Site{Group: cmp.Or(c.group, "hq/gd"), Accounts: []*catalogv1.PullAccount{account},
			RevokedUntil: map[string]*timestamppb.Timestamp{name: timestamppb.New(revoked)}}
		h := Harbor{Prefix: "robot$", Projects: projects}
		if c.hidden {
			h.Hidden = []string{name}
		}
		if c.robot != nil {
			c.robot.Name = name
			c.robot.LimitToPulls(strings.Fields(cmp.Or(c.pulls, "shop")))
			h.Robots = []harbor.Robot{*c.robot}
		}
		var got problem.RobotState
		for _, r := range site.Compare(h) {
			got += r.State
		}
		if got != c.want {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}

func TestWithRecord_KeepsTheDescription(t *testing.T) {
	later := time.Unix(2e9, 0)
	got := WithRecord(WithRecord("for [all] clusters", time.Unix(1e9, 0))+" and CI", later)
	if !strings.HasPrefix(got, "for [all] clusters and CI [") || !RecordedSecret(&harbor.Robot{Description: got}).Equal(later) {
		t.Error(got)
	}
}
