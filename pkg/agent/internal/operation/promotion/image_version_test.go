package promotion

import (
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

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

// FuzzApplyLabels: whatever the labels say, the result is one short line that can be printed.
func FuzzApplyLabels(f *testing.F) {
	f.Add("a\x1b[2J\nb\u202e\xff")
	f.Add(strings.Repeat("深", 1000))
	f.Fuzz(func(t *testing.T, label string) {
		v := &adminv1.ImageVersion{}
		applyLabels(v, "" /* created */, map[string]string{labelVersion: label, labelRevision: label, labelSource: label})

		for text, limit := range map[*string]int{&v.Version: maxLabelLength, &v.Revision: maxLabelLength, &v.Source: maxSourceLength} {
			isUnprintable := func(r rune) bool { return !unicode.IsPrint(r) }
			if !utf8.ValidString(*text) || utf8.RuneCountInString(*text) > limit || strings.ContainsFunc(*text, isUnprintable) {
				t.Errorf("%q becomes %q", label, *text)
			}
		}
	})
}

func TestWithoutLogin(t *testing.T) {
	for source, want := range map[string]string{
		"https://ci:to@ken@git.example.com/web.git": "https://git.example.com/web.git",
		"https://git.example.com/@shop/web":         "https://git.example.com/@shop/web",
		"git@git.example.com:shop/web.git":          "git@git.example.com:shop/web.git",
	} {
		if got := withoutLogin(source); got != want {
			t.Errorf("%s becomes %s, want %s", source, got, want)
		}
	}
}
