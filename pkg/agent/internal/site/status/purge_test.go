package status

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/trust"
)

// A site that has dropped a repository counts as done only if its registry denies each image of the purge.
func TestPurge_ImageAnswers(t *testing.T) {
	t.Parallel()
	record := &catalogv1.Record{Repository: "app/web", Tag: "1", Lifecycle: &catalogv1.Lifecycle{Purged: []string{"a", "b"}}}
	dropped := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"app/web"}}}}
	group := Group{Unsubscribed: NotSubscribed, Stored: &catalogv1.Group{Dropped: dropped}}

	absent := &trust.Receipt{Ref: "image", Asked: true}
	present := &trust.Receipt{Ref: "image", Asked: true, Shown: "b"}
	for _, c := range []struct {
		name    string
		answers map[string]*trust.Receipt
		want    string
	}{
		{"both are absent", map[string]*trust.Receipt{"a": absent, "b": absent}, ""},
		{"one answer is missing", map[string]*trust.Receipt{"b": absent}, states.PurgeWaits},
		{"the registry is down", map[string]*trust.Receipt{"a": absent, "b": {Ref: "image"}}, states.PurgeWaits},
		{"the agent is too old", map[string]*trust.Receipt{"a": {}, "b": {}}, states.PurgeTooOld},
		{"one is present", map[string]*trust.Receipt{"b": present}, states.PurgeRefused},
	} {
		report := Report{
			Site:        &treev1.SiteHealth{Site: "sz", Group: "hq/sz"},
			ImageAnswer: func(digest string) *trust.Receipt { return c.answers[digest] },
		}
		verdict := Of(record, group, report)
		isDone := verdict.State == states.Unsubscribed
		if verdict.Purge != c.want || isDone != (c.want == "") {
			t.Errorf("%s: the state is %q, and that of the purge %q", c.name, verdict.State, verdict.Purge)
		}
	}
}
