package promotion

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

func TestPreviewCanaries(t *testing.T) {
	for _, x := range []struct {
		level                 uint32
		unsubscribed, warning string
	}{
		{catalog.CanaryLevel, "", ""},
		{catalog.CanaryLevel, "hq/b", ""},
		{catalog.CanaryLevel, "hq/a", "wave one tests nothing"},
		{catalog.CanaryLevel - 1, "", "wave one does not wait"},
	} {
		waves := []*catalogv1.Wave{
			{Name: "one", Groups: []string{"hq", "hq/a"}, NeedsCanary: true},
			{Name: "two", Groups: []string{"hq/b"}, NeedsCanary: true},
			{Name: "three", Groups: []string{"hq/c"}},
		}
		resp := &adminv1.StartRolloutResponse{Rollout: &catalogv1.Rollout{
			Items: []*catalogv1.RolloutItem{{Repository: "app", Tag: "live"}}, Plan: &catalogv1.Plan{Waves: waves}}}
		previewCanaries(resp, x.level, func(group string, _ catalog.Ref) bool { return group != x.unsubscribed })

		got, protects := strings.Join(resp.Warnings, "; "), x.warning == ""
		if len(resp.Warnings) > 1 || (got == "") != protects || !strings.HasPrefix(got, x.warning) {
			t.Errorf("%v: the warnings are %q", x, got)
		}
		if waves[0].NeedsCanary != protects {
			t.Errorf("%v: the first wave is %v", x, waves[0])
		}
	}
}
