package problem

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

func TestMembersDiffer(t *testing.T) {
	type sums = map[string]string
	usual := sums{"notify": "1", "oidc": "1", "mode": "1"}
	for name, tt := range map[string]struct {
		state string
		has   sums
		want  []string
	}{
		"the same":                  {"synced", usual, nil},
		"an older agent":            {"synced", nil, nil},
		"a key that does not apply": {"witness", sums{"notify": "1"}, nil},
		"a silent member":           {"unreachable", sums{"notify": "2"}, nil},
		"two keys":                  {"synced", sums{"notify": "2", "oidc": ""}, []string{"hq-a: it differs from hq-b, hq-c in notify, oidc"}},
	} {
		hq := &adminv1.TreeGroup{Group: "hq", Members: []*adminv1.TreeMember{
			{Site: "hq-a", State: tt.state, Safekeeping: &treev1.Safekeeping{Checksums: tt.has}},
			{Site: "hq-c", State: "synced", Safekeeping: &treev1.Safekeeping{Checksums: usual}},
			{Site: "hq-b", State: "synced", Safekeeping: &treev1.Safekeeping{Checksums: usual}},
		}}
		var got []string
		for _, p := range List(Facts{Tree: &adminv1.TreeResponse{AsOf: timestamppb.Now(), Groups: []*adminv1.TreeGroup{hq}}}) {
			if p.Cause == cause.MembersDiffer {
				got = append(got, p.Subject.Site+": "+p.Summary.GetText())
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestStandbyTooOld(t *testing.T) {
	current := &treev1.Safekeeping{Checksums: map[string]string{"notify": "1"}}
	old := &treev1.Safekeeping{}
	for name, tt := range map[string]struct {
		leader *treev1.Safekeeping
		other  *adminv1.TreeMember
		want   bool
	}{
		"an old standby":      {current, &adminv1.TreeMember{Standby: true, State: "witness", Safekeeping: old}, true},
		"a current standby":   {current, &adminv1.TreeMember{Standby: true, State: "witness", Safekeeping: current}, false},
		"a silent standby":    {current, &adminv1.TreeMember{Standby: true, State: "unreachable", Safekeeping: old}, false},
		"an old witness":      {current, &adminv1.TreeMember{State: "witness", Safekeeping: old}, false},
		"all members are old": {old, &adminv1.TreeMember{Standby: true, State: "witness", Safekeeping: old}, false},
	} {
		tt.other.Site = "dr"
		leader := &adminv1.TreeMember{Site: "hq-a", State: "synced", Safekeeping: tt.leader}
		hq := &adminv1.TreeGroup{Group: "hq", Members: []*adminv1.TreeMember{leader, tt.other}}

		problems := List(Facts{Tree: &adminv1.TreeResponse{AsOf: timestamppb.Now(), Groups: []*adminv1.TreeGroup{hq}}})
		got := slices.ContainsFunc(problems, func(p Problem) bool { return p.ID() == "standby-not-ready:hq:dr" })
		if got != tt.want {
			t.Errorf("%s: got %+v", name, problems)
		}
	}
}
