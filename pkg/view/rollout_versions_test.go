package view_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRollout_Versions: the text of a rollout says what each ref replaces, and where its image comes from.
func TestRollout_Versions(t *testing.T) {
	change := &adminv1.VersionChange{
		Ref: "shop/web:live",
		To:  &adminv1.ImageVersion{Digest: "new", Revision: "9fceb02\x1b[2J", Source: "https://git.example.com/web"},
		Now: []*adminv1.VersionChange_Now{
			{Image: &adminv1.ImageVersion{Digest: "old", Version: "2.4.1"}},
			{Image: &adminv1.ImageVersion{Digest: "new"}},
			{Image: &adminv1.ImageVersion{}},
		},
		Verdict: &adminv1.Verdict{Result: "admitted", Verifiers: []string{"signed", "scanned"}},
	}
	list := view.RolloutsOf(&adminv1.RolloutsResponse{
		Rollouts: []*catalogv1.Rollout{{
			Id:      "r1",
			Items:   []*catalogv1.RolloutItem{{Repository: "shop/web", Tag: "live"}},
			Release: &catalogv1.ReleaseFile{Name: "shop", Version: "12"},
		}},
		Versions: map[string]*adminv1.RolloutVersions{"r1": {Changes: []*adminv1.VersionChange{change}, PreviousRelease: "11"}},
	})

	text := view.Rollout{RolloutSummary: list.Rollouts[0]}.Text(view.Style{})
	for _, want := range []string{
		"  release shop 12, replaces 11\n",
		"    replaces 2.4.1\n    commit 9fceb02\uFFFD[2J\n    source https://git.example.com/web\n    admitted by signed, scanned\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in:\n%s", want, text)
		}
	}
}
