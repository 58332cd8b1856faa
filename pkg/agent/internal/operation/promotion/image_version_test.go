package promotion

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestOlder(t *testing.T) {
	v := func(digest, version string, day int) *adminv1.ImageVersion {
		out := &adminv1.ImageVersion{Digest: digest, Version: version}
		if day > 0 {
			out.Created = timestamppb.New(time.Date(2026, 12, day, 0, 0, 0, 0, time.UTC))
		}
		return out
	}
	for _, tc := range []struct {
		a, b *adminv1.ImageVersion
		want bool
	}{
		{v("a", "1.9.3", 9), v("b", "2.0.0", 1), true}, // a fix of an old version, built later
		{v("a", "2.0.0", 1), v("b", "1.9.3", 9), false},
		{v("a", "v1.9", 0), v("b", "1.10", 0), true},
		{v("a", "2.0.0-rc.1", 1), v("b", "2.0.0", 9), true},
		{v("a", "2.0.0-rc.1", 0), v("b", "2.0.0", 9), true},
		{v("a", "2.0.0-hotfix1", 9), v("b", "2.0.0", 1), false},
		{v("a", "2.0.0", 1), v("b", "2.0.0-hotfix1", 9), true},
		{v("a", "2.0", 1), v("b", "2.0.0", 2), true}, // the same version, so the build counts
		{v("a", "main", 1), v("b", "2.0.0", 2), true},
		{v("a", "main", 2), v("b", "2.0.0", 1), false},
		{v("a", "", 0), v("b", "", 2), false},
		{v("a", "1.0", 1), v("a", "2.0", 2), false}, // the same image
		{v("a", "1.0", 1), v("", "", 0), false},
	} {
		if got := isOlder(tc.a, tc.b); got != tc.want {
			t.Errorf("%v is older than %v: %v", tc.a, tc.b, got)
		}
	}
}

// TestGoesBack: a fix of an old version replaces the new one under the same tag, and stands beside it under its own.
func TestGoesBack(t *testing.T) {
	day := func(n int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2026, 12, n, 0, 0, 0, 0, time.UTC))
	}
	shown := &adminv1.ImageVersion{Digest: "b", Version: "3.0", Created: day(5)}
	for _, tc := range []struct {
		tag   string
		built int
		want  bool
	}{{"", 9, true}, {"3.0", 9, false}, {"3.0", 1, true}} {
		to := &adminv1.ImageVersion{Digest: "a", Version: "2.4.1", Created: day(tc.built)}
		if got := isDowngrade(to, &adminv1.VersionChange_Now{Image: shown, Tag: tc.tag}); got != tc.want {
			t.Errorf("built on day %d, %q is shown: %v", tc.built, tc.tag, got)
		}
	}
}
