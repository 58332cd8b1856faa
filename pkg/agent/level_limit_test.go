package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestMaxFeatureLevel: the key holds the level, the list of members shows it, and a reload lifts it.
func TestMaxFeatureLevel(t *testing.T) { inWorld(t, testMaxFeatureLevel) }

func testMaxFeatureLevel(t *testing.T) {
	hq := prepareSites(t, spec{name: "hq-a", group: "hq"})["hq-a"]
	unlimited := hq.settings
	hq.settings = strings.Replace(unlimited, "raft: {", "raft: {maxFeatureLevel: 11, ", 1)
	hq.start()
	hq.waitReady()

	waitMembers := func(level, limit uint32, origin string) {
		t.Helper()
		eventually(t, "the list has the level and the limit", func() error {
			resp, err := hq.admin.Members(t.Context(), &adminv1.MembersRequest{})
			if err != nil {
				return err
			}
			list := view.MembersOf(resp)
			member := list.Members[0]
			hasLimit := member.FeatureLevelLimit == limit && member.FeatureLevelLimitedBy == origin
			if list.FeatureLevel != level || member.FeatureLevel != feature.Latest || !hasLimit {
				return fmt.Errorf("%+v", list)
			}
			return nil
		})
	}
	waitMembers(11, 11, "configuration")

	must(t, hq.agent.Reload(parseConfig(t, unlimited)))
	waitMembers(feature.Latest, 0, "")
}
