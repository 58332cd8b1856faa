package refs_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
)

func TestWaitInLine(t *testing.T) {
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
		"staged":     {func(x *refs.Table) { x.BeginAhead(older, 1, "", "") }, false},
		"in a set":   {func(x *refs.Table) { x.Wait(older, 1, "") }, false},

		"after an outage":  {func(x *refs.Table) { fail(x); x.Rejoin() }, true},
		"during a resync":  {func(x *refs.Table) { x.ExpectOlder(); x.Done(older, 1) }, true},
		"after the resync": {func(x *refs.Table) { x.ExpectOlder(); x.Done(older, 1); x.Reach(2, nil) }, false},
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
			if s.Refs.WaitInLine(older, true) || !s.Refs.WaitInLine(newer, true) {
				t.Fatal("the older tag is not the first")
			}
			c.change(s.Refs)
			if !c.waits && s.Queue.Idle() {
				t.Error("the newer tag is not queued")
			}
			if got := s.Refs.WaitInLine(newer, true); got != c.waits {
				t.Errorf("the newer tag waits: %v", got)
			}
		})
	}
}
