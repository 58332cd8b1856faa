package view_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestMembers_ShowLevelLimits(t *testing.T) {
	text := view.MembersOf(&adminv1.MembersResponse{
		Group: "hq",
		Level: 11,
		Members: []*adminv1.MemberInfo{
			{Site: "hq-a", Level: 12, LevelLimit: 11, LevelLimitConfigured: true},
			{Site: "hq-b", Level: 12, LevelLimit: 11},
			{Site: "hq-c", Level: 12},
		},
	}).Text(view.Style{})

	const want = `
The group has feature level 11.
hq-a knows level 12, and limits the group to 11 with raft.maxFeatureLevel.
hq-b knows level 12, and limits the group to 11 until its upgrade is final.
`
	if !strings.HasSuffix(text, want) {
		t.Errorf("got:\n%s\nwant the end:\n%s", text, want)
	}
}
