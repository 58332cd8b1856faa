package region

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestLimit_Versions: a person who views one region does not learn which versions other regions had.
func TestLimit_Versions(t *testing.T) {
	rolloutOf := func(id string, groups ...*catalogv1.RolloutGroup) *catalogv1.Rollout {
		return &catalogv1.Rollout{
			Id:     id,
			Items:  []*catalogv1.RolloutItem{{Repository: "app"}},
			Waves:  []*catalogv1.RolloutWave{{Name: "all"}},
			Groups: groups,
		}
	}
	groupWith := func(path, digest string) *catalogv1.RolloutGroup {
		return &catalogv1.RolloutGroup{Group: path, Before: []string{digest}}
	}
	replaced := func(digest, version string, groups uint32) *adminv1.VersionChange_Now {
		image := &adminv1.ImageVersion{Digest: digest, Version: version}
		return &adminv1.VersionChange_Now{Image: image, Waves: []string{"all"}, Groups: groups}
	}
	versionsOf := func(now ...*adminv1.VersionChange_Now) *adminv1.RolloutVersions {
		return &adminv1.RolloutVersions{Changes: []*adminv1.VersionChange{{Ref: "app:live", Now: now}}}
	}

	got := guangdong().Limit(&adminv1.RolloutsResponse{
		Rollouts: []*catalogv1.Rollout{
			rolloutOf("shared", groupWith("hq", "b"), groupWith("hq/gd", "a"), groupWith("hq/hn", "a")),
			rolloutOf("other", groupWith("hq/hn", "a")),
		},
		Versions: map[string]*adminv1.RolloutVersions{
			"shared": versionsOf(replaced("b", "2.0", 1), replaced("a", "1.0", 2)),
			"other":  versionsOf(replaced("a", "1.0", 1)),
		},
	}).(*adminv1.RolloutsResponse)

	want := map[string]*adminv1.RolloutVersions{"shared": versionsOf(replaced("a", "1.0", 1))}
	if diff := cmp.Diff(want, got.GetVersions(), protocmp.Transform()); diff != "" {
		t.Error(diff)
	}
}
