package pullrobot

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/harbor"
)

func TestProjects(t *testing.T) {
	names, _ := rename.New([]rename.Rule{
		{Match: "library/**", As: "mirror/**"}, {Match: "a/**", As: "both/a/**"}, {Match: "b/**", As: "both/b/**"},
		{Match: "new/**", As: "later/**"},
	})
	renamed := LayoutOf(names, slices.Values([]string{"library/nginx", "a/app", "b/app", "shop/web"}))
	existing := []string{"shop", "team-a", "team-b", "library", "mirror", "both"}
	for _, c := range []struct {
		layout                           Layout
		patterns, want, missing, refusal string
	}{
		{patterns: "**", want: "*"},
		{patterns: "*/** shop/web", want: "*"},
		{patterns: "shop/** gone/**", want: "shop", missing: "gone"},
		{patterns: "{shop,team-*}/**", want: "shop team-a team-b"},
		{patterns: "shop/*", refusal: "only whole projects"},
		{patterns: "team-a/** shop/web", refusal: "shop/web"},
		{patterns: "**/web", refusal: "only whole projects"},
		{layout: renamed, patterns: "library/** shop/**", want: "mirror shop"},
		{layout: renamed, patterns: "mirror/**"}, // that project has the images of library here
		{layout: renamed, patterns: "new/**", missing: "later"},
		{layout: renamed, patterns: "a/** b/**", want: "both"},
		{layout: renamed, patterns: "a/**", refusal: "puts a, b into the project both"},
	} {
		got, missing, err := c.layout.Projects(&catalogv1.PullAccount{Repositories: strings.Fields(c.patterns)}, existing)
		refused := err != nil && c.refusal != "" && strings.Contains(err.Error(), c.refusal)
		if strings.Join(got, " ") != c.want || strings.Join(missing, " ") != c.missing || !refused && (err != nil || c.refusal != "") {
			t.Errorf("%s: %v, missing %v, %v", c.patterns, got, missing, err)
		}
	}
}

func TestEnded(t *testing.T) {
	created := time.Date(2026, 5, 1, 12, 0, 0, 123, time.UTC)
	account := func(name, group string) *catalogv1.PullAccount {
		return &catalogv1.PullAccount{Name: name, Groups: []string{group},
			Secrets: []*catalogv1.PullSecret{{CreatedAt: timestamppb.New(created)}}}
	}
	site := Site{Group: "hq/gd", Revoked: []string{"revoked"},
		Accounts: []*catalogv1.PullAccount{account("here", "hq/**"), account("elsewhere", "hq/hn")}}
	mark := func(secret time.Time) string { return Mark{Group: "hq/gd", Secret: secret}.String() }
	for _, c := range []struct{ name, description, want string }{
		{"here", mark(created), ""},
		{"here", mark(created.Add(-1)), "its secret is revoked"},
		{"here", mark(time.Time{}), "it has not got its secret"},
		{"elsewhere", mark(created), "its pull account is not valid at hq/gd"},
		{"elsewhere", "by hand", ""},
		{"revoked", "by hand", "its pull account is revoked"},
		{"unknown", mark(created), ""},
	} {
		if got := site.EndReason(&harbor.Robot{Name: c.name, Description: c.description}); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
	if sum := (Site{Group: "hq/gd", Accounts: site.Accounts[1:]}).Checksum(); sum != 0 || site.Checksum() == 0 {
		t.Errorf("the checksums are %d for an account of another group, and %d for all", sum, site.Checksum())
	}
}

func FuzzMarkOf(f *testing.F) {
	f.Add(Mark{Group: "hq/gd", Secret: time.Unix(1e9, 5)}.String())
	f.Add(Mark{Group: "hq"}.String())
	f.Fuzz(func(t *testing.T, description string) {
		mark, marked := MarkOf(&harbor.Robot{Description: description})
		if marked != strings.HasPrefix(description, markStart) || !marked && mark != (Mark{}) {
			t.Errorf("%+v, %v", mark, marked)
		}
	})
}
