package refs_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

func TestCheckOrder(t *testing.T) {
	older, newer := catalog.Ref{Repository: "app", Tag: "1"}, catalog.Ref{Repository: "app", Tag: "2"}
	fail := func(x *refs.Table) { x.Fail(older, refs.Failure{Err: errors.New("broken"), Attempts: 1}) }
	for name, c := range map[string]struct {
		change func(*refs.Table)
		waits  bool
	}{
		"delivering": {func(x *refs.Table) { x.Begin(older, 1, "") }, true},
		"delivered":  {func(x *refs.Table) { x.Done(older, 1) }, false},
		"failed":     {fail, false},
		"retried":    {func(x *refs.Table) { fail(x); x.Begin(older, 1, "") }, false},
		"frozen":     {func(x *refs.Table) { x.Leave(older, 1, refs.Difference{State: refs.Held}) }, false},
		"staged":     {func(x *refs.Table) { x.BeginAhead(older, 1, "", nil) }, false},
		"in a set":   {func(x *refs.Table) { x.Await(older, &refs.Wait{For: queue.Set, Reason: sentence.Value("a set")}) }, false},

		"during an outage": {func(x *refs.Table) { x.Fail(older, refs.Failure{Err: errors.New("down"), For: queue.Registry}) }, true},
		"after an outage":  {func(x *refs.Table) { fail(x); x.RejoinOrder() }, true},
		"during a resync":  {func(x *refs.Table) { x.ExpectOlder(); x.Done(older, 1) }, true},
		"after the resync": {func(x *refs.Table) { x.ExpectOlder(); x.Done(older, 1); x.SetReached(2, nil) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := parttest.New(t, &config.Config{Site: "hq-a", Group: "hq"})
			changes := []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}
			for i, ref := range []catalog.Ref{older, newer} {
				changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
					Revision: uint64(i + 1), Repository: ref.Repository, Tag: ref.Tag, Target: &catalogv1.Descriptor{
						MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf([]byte(ref.Tag)), Size: 1},
				}}})
			}
			s.Catalog.Apply(&catalogv1.Command{Actor: "test", Time: timestamppb.Now(), Changes: changes})
			s.Refs.Want(newer, 2)
			s.Refs.Want(older, 1)
			if s.Refs.CheckOrder(older, true) != nil || s.Refs.CheckOrder(newer, true) == nil {
				t.Fatal("the older tag is not the first")
			}
			_ = s.Queue.Take(t.Context(), queue.KeyOf(newer))
			s.Queue.Finish(queue.KeyOf(newer), queue.Result{Wait: queue.OlderTags})
			c.change(s.Refs)
			if !c.waits && s.Queue.Waiting(queue.OlderTags) > 0 {
				t.Error("the newer tag is not queued")
			}
			if got := refs.WaitsFor(s.Refs.CheckOrder(newer, true), queue.OlderTags); got != c.waits {
				t.Errorf("the newer tag waits: %v", got)
			}
		})
	}
}
