package boardtext

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func sample() board.Board {
	now := time.Date(2027, 1, 6, 12, 0, 0, 0, time.UTC)
	return board.Of(&adminv1.BoardResponse{
		AsOf: timestamppb.New(now),
		Groups: []*adminv1.BoardGroup{
			{Group: "hq", Sites: []string{"hq-a"}},
			{Group: "hq/gd", Sites: []string{"gd-a"}},
			{Group: "hq/gd/sz", Sites: []string{"sz-a"}, HasClusters: true, ClustersAsOf: timestamppb.New(now.Add(-9 * time.Second))},
			{Group: "hq/hn", Sites: []string{"hn-a"}},
		},
		Applications: []*adminv1.BoardApplication{{
			Name: "shop/web:live",
			Entries: []*adminv1.BoardEntry{
				{Version: "2.5", Want: "2.5", State: "delivered", Sites: []string{"hq-a", "gd-a"}},
				{Version: "2.4", Want: "2.5", State: "failed", Sites: []string{"sz-a"}},
				{Version: "2.4", Want: "2.4", State: "unknown", Rollout: "abc", Next: "2.5", Phase: "paused", Sites: []string{"hn-a"}},
			},
			Clusters: []*adminv1.BoardCluster{{Group: "hq/gd/sz", Cluster: "shop", Version: "2.3", State: "healthy"}},
		}},
	}, view.SchemaVersion)
}

const (
	findings = `
shop/web:live: failed, 2.4 instead of 2.5: sz-a
shop/web:live: clusters run 2.3 (healthy): shop in hq/gd/sz
shop/web:live: unknown, last seen with 2.4: hn-a
shop/web:live: rollout abc of 2.5 (paused): hn-a
`
	age = "The oldest answer about clusters is 9s old.\n"
)

func TestText(t *testing.T) {
	for name, c := range map[string]struct{ got, want string }{
		"wide": {Overview{sample()}.Text(view.Style{}), `APPLICATION    HQ   GD                          HN
shop/web:live  2.5  2.5,2.4 (behind, clusters)  - (unknown, rollout)
` + findings + age},
		"narrow": {Overview{sample()}.Text(view.Style{Width: 60}), `APPLICATION    VERSION                     WHERE
shop/web:live  2.5                         hq
shop/web:live  2.5,2.4 (behind, clusters)  gd
shop/web:live  - (unknown, rollout)        hn
` + findings + age},
		"sites": {Sites{sample()}.Text(view.Style{}), `APPLICATION    GROUP     SITE  STATE      VERSION             NOTE
shop/web:live  hq        hq-a  delivered  2.5
shop/web:live  hq/gd     gd-a  delivered  2.5
shop/web:live  hq/gd/sz  sz-a  failed     2.4 instead of 2.5  shop runs 2.3 (healthy)
shop/web:live  hq/hn     hn-a  unknown    last seen with 2.4  rollout abc of 2.5 (paused)

` + age},
	} {
		if diff := cmp.Diff(c.want, c.got); diff != "" {
			t.Errorf("%s: -want +got:\n%s", name, diff)
		}
	}
}
