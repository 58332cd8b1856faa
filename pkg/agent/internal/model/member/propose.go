package member

import (
	"context"
	"errors"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// ChangeTries is the maximum number of times that a person's change is proposed, if the record keeps changing
// in the meantime.
const ChangeTries = 5

// ProposeTimeout limits the duration of one proposal, which is a request to the leader to commit changes of
// the catalog. If a worker's proposal fails because the group has no leader, the work queue tries it again
// later.
const ProposeTimeout = 15 * time.Second

// Change proposes a change of the catalog, waits until it is committed, and then tries to wait until this
// member's catalog contains it. All that takes at most ProposeTimeout. A change that would have no effect
// counts as a success. Use it for changes that do not return a record. actor names who makes the change.
func (m *Member) Change(ctx context.Context, actor string, c *catalogv1.Change) error {
	_, err := m.ChangeOrReason(ctx, actor, c)
	return err
}

// ChangeOrReason is like Change, but accepts several changes. The first change that the catalog refuses
// determines the result:
//
//   - If that change would have no effect, unchanged is the catalog's message, and err is nil.
//   - For any other refusal, err is the refusal.
//
// In both cases, ChangeOrReason does not wait for this member's catalog.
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

	// A follower must catch up with the leader to see the change. Check this only now, because the member may have
	// lost its leadership during the proposal.
	if !m.IsRoot() {
		_ = m.Sync(ctx) // the change is committed even if this fails
	}
	return "", nil
}
