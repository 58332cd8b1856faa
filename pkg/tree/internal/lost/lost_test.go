package lost

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A tag was promoted after the backup, and only one of two provinces has answered.
func TestShown_ProvinceIsAway(t *testing.T) {
	all := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
	groups := []*catalogv1.Group{{Path: "hq/north", Demand: all}, {Path: "hq/south", Demand: all}}
	record := func(base string, releases ...*catalogv1.Release) *catalogv1.Record {
		return &catalogv1.Record{Repository: "app/web", Tag: "1.0", Target: &catalogv1.Descriptor{Digest: base}, Releases: releases}
	}
	for _, tt := range []struct {
		name, backup, base, promoted string
		complete                     bool
	}{
		{"the promotion changes no image", "sha256:a", "sha256:a", "sha256:a", true},
		{"it brings another image", "sha256:a", "sha256:a", "sha256:b", false},
		{"the backup has an older image", "sha256:a", "sha256:b", "sha256:b", false},
	} {
		returned := record(tt.base, &catalogv1.Release{
			Rollout: "r1", Target: &catalogv1.Descriptor{Digest: tt.promoted}, Groups: []string{"hq/south"},
		})
		n := &newest{record: returned, byChild: map[string]*catalogv1.Record{"hq/south": returned}}
		images, complete := n.shown(record(tt.backup), groups)
		if len(images) != 1 || images[0].GetDigest() != tt.promoted || complete != tt.complete {
			t.Errorf("%s: the groups show %v, complete: %v", tt.name, images, complete)
		}
	}
}
