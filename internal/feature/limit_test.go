package feature_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestAdvice(t *testing.T) {
	var (
		free       = &catalogv1.Member{Site: "free", Level: 13}
		old        = &catalogv1.Member{Site: "old", Level: 12}
		pending    = &catalogv1.Member{Site: "pending"}
		highEnough = &catalogv1.Member{Site: "high", Level: 14, LevelLimit: 13}
		upgrading  = &catalogv1.Member{Site: "a", Level: 13, LevelLimit: 12}
		configured = &catalogv1.Member{Site: "b", Level: 13, LevelLimit: 11, LevelLimitConfigured: true}
	)
	const (
		upgrade  = "upgrade them"
		finalize = "fanoutctl rollout finalize fanout/upgrade"
		remove   = "raft.maxFeatureLevel at b;"
	)
	for _, test := range []struct {
		name    string
		members []*catalogv1.Member
		want    []string
	}{
		{"no limit", []*catalogv1.Member{free, old}, []string{upgrade}},
		{"a limit that allows the level", []*catalogv1.Member{highEnough}, []string{upgrade}},
		{"a limit and an old member", []*catalogv1.Member{upgrading, old}, []string{upgrade}},
		{"an upgrade", []*catalogv1.Member{free, pending, upgrading}, []string{"the upgrade of a is final", finalize}},
		{"a configuration", []*catalogv1.Member{configured, highEnough}, []string{remove}},
		{"both", []*catalogv1.Member{configured, upgrading}, []string{finalize, remove}},
	} {
		got := feature.Advice(test.members, 13, upgrade)
		for _, words := range test.want {
			if !strings.Contains(got, words) {
				t.Errorf("%s: %q lacks %q", test.name, got, words)
			}
		}
	}
}
