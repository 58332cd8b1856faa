package reconciler

import (
	"context"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// laggingNode has heard of a leader again after a partition, and still has the roster from before.
type laggingNode struct {
	Node
	sync func() error
}

func (laggingNode) Roster() tree.Roster          { return tree.Roster{Root: "hq2"} }
func (n laggingNode) Sync(context.Context) error { return n.sync() }

func (*site) CheckTurn(context.Context, *catalogv1.Record) error { return nil }

func (*site) ForgetLostReferrers(context.Context, catalog.Ref, []*catalogv1.Descriptor) (int, error) {
	return 0, nil
}

// The others have delivered imageB, and then imageA again. A member that knows only of the first must not repeat it.
func TestReconciler_LaggingMemberLeavesSharedStorage(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.Desired.SetSharing(desired.Sharing{Name: "nas"})
		healed := time.Now().Add(time.Minute)
		s.keeper.Node = laggingNode{sync: func() error {
			if time.Now().Before(healed) {
				return tree.ErrNoRoot
			}
			s.publish(imageA)
			s.Desired.SetSharing(desired.Sharing{}) // this fixture can't read what another member has delivered
			return nil
		}}
		s.publish(imageB)
		s.work()
		s.expect(2*time.Minute, "")
		if !s.Queue.Idle() {
			t.Error("the member still waits")
		}
	})
}
