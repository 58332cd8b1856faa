package history

import (
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// TestMergeInput_EarlierImageWithoutBase: a site that has lost its stored state publishes an earlier image that a client
// pushes again, but not one that it has delivered itself.
func TestMergeInput_EarlierImageWithoutBase(t *testing.T) {
	ref := catalog.Ref{Repository: "web", Tag: "v1"}
	earlier, latest := registry.DigestOf([]byte("a")), registry.DigestOf([]byte("b"))
	rec := &catalogv1.Record{
		Repository: ref.Repository, Tag: ref.Tag, Revision: 2,
		Target: &catalogv1.Descriptor{Digest: latest}, History: []string{earlier},
	}

	for _, tt := range []struct {
		name    string
		byAgent bool
		want    reconcile.Action
	}{
		{"a client's push", false, reconcile.Publish},
		{"the late notification of a delivery", true, reconcile.Deliver},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := parttest.New(t, &config.Config{Site: "hq1", Group: "hq"})
				s.Found(t).Apply(&catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{
					Settings: &catalogv1.GroupSettings{Publish: &catalogv1.PublishSettings{
						Repositories: []string{"**"}, Existing: "publish",
					}},
				}}})
				h, err := Open(Deps{Config: s.Config, Store: s.Store, Desired: s.Desired, Refs: s.Refs})
				if err != nil {
					t.Fatal(err)
				}

				s.Refs.NoteSeen(rec)
				parttest.Pass(time.Minute)
				s.Refs.NotePush(ref, refs.Push{At: time.Now(), Digest: earlier, ByAgent: tt.byAgent})

				got := reconcile.Merge(h.MergeInput(ref, rec, refs.Stored{}, earlier))
				if got.Action != tt.want {
					t.Errorf("got %v (%s), want %v", got.Action, got.Reason, tt.want)
				}
			})
		})
	}
}
