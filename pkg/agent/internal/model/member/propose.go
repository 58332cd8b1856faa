package member

import (
	"context"
	"errors"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// ChangeTries is how often a person's change is proposed if the record changes meanwhile.
const ChangeTries = 5

// ProposeTimeout bounds one proposal. While the group has no root, the queue tries again.
const ProposeTimeout = 15 * time.Second

// Change proposes a change of the catalog that has no record as its result. It succeeds if nothing would
// change. It then waits until this member's catalog has the change, within ProposeTimeout.
func (m *Member) Change(ctx context.Context, actor string, c *catalogv1.Change) error {
	_, err := m.ChangeOrReason(ctx, actor, c)
	return err
}

// ChangeOrReason is Change, also for several changes, that returns why nothing would change; empty: something did.
func (m *Member) ChangeOrReason(ctx context.Context, actor string, changes ...*catalogv1.Change) (unchanged string, err error) {
	ctx, cancel := context.WithTimeout(ctx, ProposeTimeout)
	defer cancel()
	results, err := m.Propose(ctx, actor, changes...)
	if err != nil {
		return "", err
	}
	for _, r := range results {
		if refusal, ok := errors.AsType[*catalog.Refusal](r.Err); ok && errors.Is(refusal, catalog.ErrUnchanged) {
			return refusal.Message, nil
		}
		if r.Err != nil {
			return "", r.Err
		}
	}
	if !m.IsRoot() { // also one that was the root when the command came
		_ = m.Sync(ctx) // the change is made in any case
	}
	return "", nil
}
