package refs_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestStage: the records of one image, which this site has all delivered, and the stage that follows.
func TestStage(t *testing.T) {
	t.Parallel()
	image := &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(nil), Size: 1}
	type records = []*catalogv1.Record
	expired := &catalogv1.Lifecycle{ExpiredAt: timestamppb.Now()}
	purged := &catalogv1.Lifecycle{Purged: []string{image.Digest}}
	for name, c := range map[string]struct {
		records records
		want    refs.Stage
	}{
		"no record":          {nil, refs.Unwanted},
		"live":               {records{{Tag: "a"}}, refs.Wanted},
		"deleted":            {records{{Tag: "a", Deleted: true}}, refs.Undoable},
		"deleted long ago":   {records{{Tag: "a", Deleted: true, PublishedAt: timestamppb.New(time.Unix(1, 0))}}, refs.Unwanted},
		"expired":            {records{{Tag: "a", Lifecycle: expired}}, refs.Expired},
		"expired and live":   {records{{Tag: "a", Lifecycle: expired}, {Tag: "b"}}, refs.Wanted},
		"purged and deleted": {records{{Tag: "a", Deleted: true, Lifecycle: purged}, {Tag: "b", Deleted: true}}, refs.Purged},
		"purged and live":    {records{{Tag: "a", Deleted: true, Lifecycle: purged}, {Tag: "b"}}, refs.Wanted},
		"ahead of its wave":  {records{{Tag: "a", Deleted: true, Releases: []*catalogv1.Release{{Target: image}}}}, refs.Staged},
	} {
		t.Run(name, func(t *testing.T) {
			s := parttest.New(t, &config.Config{Site: "gd-a", Group: "hq/gd", Fabric: config.Fabric{Parents: []string{"hq:1"}}})
			for i, wanted := range c.records {
				wanted.Repository, wanted.Target, wanted.Revision, wanted.Sum = "app", image, uint64(i+1), make([]byte, 16)
				if wanted.PublishedAt == nil {
					wanted.PublishedAt = timestamppb.Now()
				}
			}
			position := &catalogv1.Position{Epoch: "e", Revision: 9, Sum: make([]byte, 16), Scope: "s"}
			change := &catalogv1.Change{Kind: &catalogv1.Change_Import{Import: &catalogv1.Import{Records: c.records, Position: position}}}
			if err := s.Catalog.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{change}})[0].Err; err != nil {
				t.Fatal(err)
			}
			for _, wanted := range c.records {
				if err := s.Refs.MarkDelivered(wanted, time.Now()); err != nil {
					t.Fatal(err)
				}
			}
			if got, err := s.Refs.Stage(s.Catalog.Snapshot(), "app", image.Digest); got != c.want || err != nil {
				t.Errorf("stage %d, want %d; error: %v", got, c.want, err)
			}
		})
	}
}
