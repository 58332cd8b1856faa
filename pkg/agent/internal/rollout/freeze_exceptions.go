package rollout

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A freeze stops all changes of tags in a group and below it. With "rollout rollback --frozen", a person
// orders a rollback to reach frozen groups, too. Each frozen group that still has the release must then add an
// exception to its freeze. The leader of headquarters requests the exception whenever it finds a freeze
// without one. That also covers a group that was offline, or that is frozen later.
//
// An item is one ref of a rollout, with its new image. For each group, the rollout records the image that each
// item's tag had before (Before).

const (
	// exceptionTimeout is the timeout of one request for an exception.
	exceptionTimeout = 10 * time.Second
	// exceptionRetryDelay is the pause before a group is asked again.
	exceptionRetryDelay = 5 * time.Second
	// exceptionRefusalDelay is the pause before a group is asked again after it has refused.
	exceptionRefusalDelay = 5 * time.Minute
)

// exceptionRequests tracks the requests to frozen groups for exceptions.
type exceptionRequests struct {
	// ask sends one request to a group, on behalf of the person named by.
	ask func(ctx context.Context, group, by string, x *catalogv1.FreezeException) error

	mu     sync.Mutex
	groups map[exceptionKey]*exceptionState
}

type exceptionKey struct{ group, rollout string }

// exceptionState is the state of the requests to one group for one rollout.
type exceptionState struct {
	inFlight bool
	retryAt  time.Time
	// lastError is why the last request failed. It is empty if the request succeeded.
	lastError string
}

// retain forgets the requests of all rollouts that are not in active.
func (e *exceptionRequests) retain(active map[string]bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for k := range e.groups {
		if !active[k.rollout] {
			delete(e.groups, k)
		}
	}
}

// requestFreezeExceptions requests the exceptions that a group needs for a rollback, if a person has ordered
// the rollback to reach frozen groups. It also corrects the group's observed state: unless a request has
// failed, a frozen group counts as pending, so that the rollback waits for it.
func (c *Controller) requestFreezeExceptions(
	ctx context.Context, o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup,
	observed *catalogv1.ObservedGroup,
) {
	isGroupFrozen := observed.GetState() == catalog.ObservedFrozen
	if !o.needsFreezeException(r, g, isGroupFrozen) {
		return
	}

	lastError := c.requestExceptionsUpward(ctx, o, r, g.GetGroup())
	if !isGroupFrozen {
		return // A freeze only keeps the image at some site, so the group's state stays as it is.
	}

	freeze := sentence.Stored(observed.GetReason(), observed.GetWhy())
	if lastError != "" {
		setState(observed, catalog.ObservedFrozen, sentence.Join(freeze, sentence.Quote(lastError)))
		return
	}
	// The exception is granted or on its way, so the rollback waits for the group.
	setState(observed, catalog.ObservedPending, sentence.New("despite-freeze", "in spite of the freeze %s", freeze))
	observed.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
}

// needsFreezeException reports whether a freeze stands in the way of a group's rollback, and must give way.
func (o *observer) needsFreezeException(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, isGroupFrozen bool) bool {
	if r.GetUndone().GetFrozen() == nil {
		return false // Nobody has ordered a rollback with --frozen.
	}
	if !everReleased(g) {
		return false // The group has nothing to roll back.
	}

	isUnfinished := func(other *catalogv1.RolloutGroup) bool { return isGroupUnfinished(r, other) }
	if catalog.Ended(r) && !slices.ContainsFunc(r.GetGroups(), isUnfinished) {
		// The rollout is still observed only to see whether clusters run the release. So it needs no exception
		// from a later freeze.
		return false
	}
	return isGroupFrozen || o.groupKeepsImage(r, g.GetGroup())
}

// requestExceptionsUpward requests an exception for a rollback from each freeze that lacks one: that of the group,
// and those of the groups above, which also apply to it. It returns why an earlier request failed, or "".
func (c *Controller) requestExceptionsUpward(
	ctx context.Context, o *observer, r *catalogv1.Rollout, group string,
) (lastError string) {
	order := r.GetUndone().GetFrozen() // who has ordered the rollback with --frozen, and why
	for path := group; path != ""; path = grouppath.Parent(path) {
		freeze := o.fabric.Freeze(path)
		isInForce := freeze.GetUntil().AsTime().After(o.now)
		if !isInForce || catalog.Excepts(freeze, r.GetId()) {
			continue
		}

		exception := &catalogv1.FreezeException{
			Rollout: r.GetId(),
			Reason:  order.GetReason(),
			Returns: frozenReturnsOf(r, path),
		}
		failure := c.startExceptionRequest(ctx, path, order.GetBy(), exception)
		lastError = cmp.Or(lastError, failure)
	}
	return lastError
}

// groupKeepsImage reports whether a freeze keeps an image of a rolled-back rollout in place at any site of a
// group.
func (o *observer) groupKeepsImage(r *catalogv1.Rollout, group string) bool {
	return slices.ContainsFunc(o.sites[group], func(h *treev1.SiteHealth) bool {
		return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
			return o.siteKeepsImage(h, r, it)
		})
	})
}

// siteKeepsImage reports whether a freeze keeps a site on the image of a rolled-back item. All of these must
// be true:
//
//   - The rollout is rolled back, or is being rolled back.
//   - The site holds back a change of the tag, and may still serve the item's image.
//   - The record assigns another image to the group (catalog.ShownBy). That image may belong to another rollout,
//     which has taken over the ref.
func (o *observer) siteKeepsImage(site *treev1.SiteHealth, r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	pending := o.verdict(site, ref).Pending
	digest := it.GetTarget().GetDigest()
	mayServe := pending.GetDigest() == digest || pending.GetDigestUnknown()
	isHeldBack := states.Of(pending) == states.Held && !pending.GetPushed()
	if !isHeldBack || !mayServe || catalog.UndoneOf(r) == nil {
		return false
	}

	rec, _ := o.snap.Get(ref)
	return catalog.ShownBy(rec, site.GetGroup()) != digest
}

// frozenReturnsOf returns the images to which the tags of a group, and of the groups below it, must return.
// These are the images that the tags had before the rollout changed them. An item has one entry for each such image,
// since the groups may have had different ones.
//
// The result includes the refs that another rollout has taken over. Where that rollout has not changed them
// yet, they are rolled back together with the other refs.
func frozenReturnsOf(r *catalogv1.Rollout, group string) (out []*catalogv1.FrozenReturn) {
	for i, it := range r.GetItems() {
		digest := it.GetTarget().GetDigest()
		changed := false // whether the rollout has changed the tag in any of the groups
		groupsByBefore := map[string][]string{}
		for _, g := range r.GetGroups() {
			if !grouppath.Within(g.GetGroup(), group) {
				continue
			}
			before := g.GetBefore()[i]
			groupsByBefore[before] = append(groupsByBefore[before], g.GetGroup())
			if everReleased(g) && before != digest {
				changed = true
			}
		}
		if changed {
			out = append(out, returnsOfItem(it, groupsByBefore)...)
		}
	}
	return out
}

// returnsOfItem returns one entry for each image that groups had before an item. groupsByBefore lists these
// groups by the digest of that image.
//
// An entry without groups applies to all groups that no other entry names. So the most common image comes first,
// and its list is omitted.
func returnsOfItem(it *catalogv1.RolloutItem, groupsByBefore map[string][]string) (out []*catalogv1.FrozenReturn) {
	mostCommonFirst := func(a, b string) int {
		return cmp.Or(cmp.Compare(len(groupsByBefore[b]), len(groupsByBefore[a])), cmp.Compare(a, b))
	}
	for i, before := range slices.SortedFunc(maps.Keys(groupsByBefore), mostCommonFirst) {
		entry := &catalogv1.FrozenReturn{
			Repository: it.GetRepository(),
			Tag:        it.GetTag(),
			Digest:     it.GetTarget().GetDigest(),
			Before:     before,
		}
		if i > 0 {
			entry.Groups = slices.Sorted(slices.Values(groupsByBefore[before]))
		}
		out = append(out, entry)
	}
	return out
}

// startExceptionRequest starts a request to a group for an exception, unless a request is running or was made recently.
// It does not wait for the answer. It returns why the last completed request failed, or "" if it did not fail.
func (c *Controller) startExceptionRequest(
	ctx context.Context, group, by string, exception *catalogv1.FreezeException,
) (lastError string) {
	requests := &c.exceptions
	requests.mu.Lock()
	defer requests.mu.Unlock()

	key := exceptionKey{group, exception.GetRollout()}
	state := requests.groups[key]
	if state == nil {
		state = &exceptionState{}
		requests.groups[key] = state
	}
	if state.inFlight || time.Now().Before(state.retryAt) {
		return state.lastError
	}

	state.inFlight = true
	c.background.Go(func() {
		requestCtx, cancel := context.WithTimeout(ctx, exceptionTimeout)
		defer cancel()
		err := requests.ask(requestCtx, group, by, exception)

		requests.mu.Lock()
		defer requests.mu.Unlock()
		isNewError := state.finish(err)
		if isNewError && ctx.Err() == nil {
			c.Logger.Warn("a frozen group does not go back yet; retrying",
				"child", group, "rollout", exception.GetRollout(), "error", err)
		}
	})
	return state.lastError
}

// finish records the result of a request, and sets the earliest time of the next one. It reports whether the
// request has failed for another reason than the previous one.
func (s *exceptionState) finish(err error) (isNewError bool) {
	s.inFlight = false

	delay := exceptionRetryDelay
	code := status.Code(err)
	if isRefusal := code == codes.FailedPrecondition || code == codes.InvalidArgument; isRefusal {
		delay = exceptionRefusalDelay
	}
	s.retryAt = time.Now().Add(delay)

	previous := s.lastError
	s.lastError = ""
	if err != nil {
		s.lastError = wording.Of(err)
	}
	return s.lastError != "" && s.lastError != previous
}

// askException asks this group, or a group below it, to add an exception to its freeze on behalf of the person
// named by.
func (r *Runner) askException(ctx context.Context, group, by string, exception *catalogv1.FreezeException) error {
	if group == r.Group {
		change := &catalogv1.Change{Kind: &catalogv1.Change_AddFreezeException{AddFreezeException: exception}}
		return r.Node.Change(ctx, by, change)
	}

	req := &adminv1.SetFreezeRequest{Group: group, Exception: exception}
	_, err := route.ChangeGroup(ctx, r.Router, group, by, req, adminv1.AdminServiceClient.SetFreeze)
	return err
}
