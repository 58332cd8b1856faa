package rollout

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestList: a long list of old rollouts comes in parts that fit into messages. Clients that want one message get the newest.
func TestList(t *testing.T) {
	t.Parallel()
	m := catalog.New()
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	apply := func(c *catalogv1.Change) {
		t.Helper()
		if err := m.Apply(&catalogv1.Command{Time: timestamppb.New(at), Level: m.Snapshot().Level(), Changes: []*catalogv1.Change{c}})[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}})
	r := &catalogv1.Rollout{Phase: catalog.RolloutSucceeded, Settled: true, Plan: &catalogv1.Plan{}}
	for i := range 256 {
		r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: fmt.Sprint("prod/service", i), Tag: "live",
			Target: &catalogv1.Descriptor{Digest: digestNew, MediaType: "application/vnd.oci.image.manifest.v1+json", Size: 1}})
	}
	var want []string
	for i := range 250 {
		r.Id, r.Ended = fmt.Sprintf("r%03d", i), timestamppb.New(at.Add(time.Duration(i)*time.Second))
		packed, err := catalog.Archive(r)
		if err != nil {
			t.Fatal(err)
		}
		apply(&catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: packed}}})
		want = append([]string{r.GetId()}, want...)
	}
	for _, tc := range []struct {
		req         *adminv1.RolloutsRequest
		least, most int // messages
		whole       bool
	}{
		{&adminv1.RolloutsRequest{Archived: true, Parts: true}, 8, 20, true},
		{&adminv1.RolloutsRequest{Archived: true}, 1, 1, false},
		{&adminv1.RolloutsRequest{Archived: true, Parts: true, Watch: true}, 1, 1, false},
	} {
		var got []string
		n := 0
		err := List(m.Snapshot(), tc.req, time.Now(), slog.New(slog.DiscardHandler), func(resp *adminv1.RolloutsResponse) error {
			n++
			for _, r := range resp.GetRollouts() {
				got = append(got, r.GetId())
			}
			if size := proto.Size(resp); size > 10<<20 || tc.whole && size > 2<<20 {
				t.Errorf("%v: a message has %d bytes", tc.req, size)
			}
			return nil
		})
		if err != nil || n < tc.least || n > tc.most || len(got) < 100 || !slices.Equal(got, want[:len(got)]) || tc.whole != (len(got) == len(want)) {
			t.Errorf("%v: %d rollouts in %d messages, %v", tc.req, len(got), n, err)
		}
	}
}
