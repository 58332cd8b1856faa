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

// A person can have a rollback reach frozen groups, too. Each group whose freeze keeps the release then adds an exception
// to that freeze. The root of headquarters asks for it as long as it sees a freeze without one: also a group that was
// offline, or that is frozen later.

const (
	exceptionTimeout = 10 * time.Second
	// exceptionAgain is the pause before a group is asked again, and exceptionRefused that after it has refused.
	exceptionAgain   = 5 * time.Second
	exceptionRefused = 5 * time.Minute
)

// exceptions asks frozen groups for exceptions.
type exceptions struct {
	ask func(ctx context.Context, group, by string, x *catalogv1.FreezeException) error

	mu     sync.Mutex
	groups map[exceptionKey]*exceptionState
}

type exceptionKey struct{ group, rollout string }

type exceptionState struct {
	busy bool
	next time.Time
	why  string // why the last attempt failed
}

// keep forgets all rollouts that are not active any more.
func (e *exceptions) keep(active map[string]bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for k := range e.groups {
		if !active[k.rollout] {
			delete(e.groups, k)
		}
	}
}

// passFreezes asks for the exceptions that a group needs to go back, if a person wants that, and corrects what was
// observed: a group that is asked is not away.
func (c *Controller) passFreezes(
	ctx context.Context, o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, seen *catalogv1.ObservedGroup,
) {
	past := r.GetUndone().GetFrozen()
	frozen := seen.GetState() == catalog.ObservedFrozen
	if past == nil || g.GetAttempts() == 0 || !frozen && !o.keepsImage(r, g.GetGroup()) {
		return
	}
	isUnfinished := func(g *catalogv1.RolloutGroup) bool { return unfinished(r, g) }
	if catalog.Ended(r) && !slices.ContainsFunc(r.GetGroups(), isUnfinished) {
		return // it is only observed for its clusters, and a later freeze is not its business
	}
	why := ""
	for path := g.GetGroup(); path != ""; path = grouppath.Parent(path) {
		f := o.fabric.Freeze(path)
		if !f.GetUntil().AsTime().After(o.now) || catalog.Excepts(f, r.GetId()) {
			continue
		}
		why = cmp.Or(why, c.askException(ctx, path, past.GetBy(), &catalogv1.FreezeException{
			Rollout: r.GetId(),
			Reason:  past.GetReason(),
			Returns: returnsOf(r, path),
		}))
	}
	switch freeze := sentence.Stored(seen.GetReason(), seen.GetWhy()); {
	case !frozen:
	case why == "":
		see(seen, catalog.ObservedPending, sentence.New("despite-freeze", "in spite of the freeze %s", freeze))
		seen.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
	default:
		see(seen, seen.GetState(), sentence.Join(freeze, sentence.Quote(why)))
	}
}

// keepsImage reports whether a site of a group keeps an image of a rollout that was rolled back.
func (o *observer) keepsImage(r *catalogv1.Rollout, group string) bool {
	return slices.ContainsFunc(o.sites[group], func(h *treev1.SiteHealth) bool {
		return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool { return o.keeps(h, r, it) })
	})
}

// keeps reports whether a frozen site still shows an image of a rollout that was rolled back, and holds back what it should
// show instead. That may be the image of another rollout, which took over the ref.
func (o *observer) keeps(h *treev1.SiteHealth, r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	p := o.verdict(h, ref).Pending
	digest := it.GetTarget().GetDigest()
	mayShow := p.GetDigest() == digest || p.GetDigestUnknown()
	if states.Of(p) != states.Held || p.GetPushed() || !mayShow || catalog.UndoneOf(r) == nil {
		return false
	}
	rec, _ := o.snap.Get(ref)
	return catalog.ShownBy(rec, h.GetGroup()) != digest
}

// returnsOf returns what the tags of a group, and of those below it, showed before a rollout that changed them. Another
// rollout may have taken over some. Those that it has not changed here go back with the others.
func returnsOf(r *catalogv1.Rollout, group string) (out []*catalogv1.FrozenReturn) {
	for i, it := range r.GetItems() {
		digest := it.GetTarget().GetDigest()
		changed := false
		by := map[string][]string{}
		for _, g := range r.GetGroups() {
			if grouppath.Within(g.GetGroup(), group) {
				before := g.GetBefore()[i]
				by[before] = append(by[before], g.GetGroup())
				changed = changed || g.GetAttempts() > 0 && before != digest
			}
		}
		if !changed {
			continue
		}
		byFrequency := slices.SortedFunc(maps.Keys(by), func(a, b string) int {
			return cmp.Or(cmp.Compare(len(by[b]), len(by[a])), cmp.Compare(a, b))
		})
		for n, before := range byFrequency {
			back := &catalogv1.FrozenReturn{
				Repository: it.GetRepository(),
				Tag:        it.GetTag(),
				Digest:     digest,
				Before:     before,
			}
			if n > 0 { // the image that most groups had needs no list of them
				back.Groups = slices.Sorted(slices.Values(by[before]))
			}
			out = append(out, back)
		}
	}
	return out
}

// askException asks a group for an exception, unless it was asked a moment ago. It returns why the last attempt failed;
// "" if none did.
func (c *Controller) askException(ctx context.Context, group, by string, x *catalogv1.FreezeException) string {
	e := &c.exceptions
	e.mu.Lock()
	defer e.mu.Unlock()
	key := exceptionKey{group, x.GetRollout()}
	s := e.groups[key]
	if s == nil {
		s = &exceptionState{}
		e.groups[key] = s
	}
	if s.busy || time.Now().Before(s.next) {
		return s.why
	}
	s.busy = true
	c.checking.Go(func() {
		actx, cancel := context.WithTimeout(ctx, exceptionTimeout)
		defer cancel()
		err := e.ask(actx, group, by, x)
		e.mu.Lock()
		defer e.mu.Unlock()
		s.busy = false
		s.next = time.Now().Add(exceptionAgain)
		why := ""
		if err != nil {
			why = wording.Of(err)
		}
		if code := status.Code(err); code == codes.FailedPrecondition || code == codes.InvalidArgument {
			s.next = time.Now().Add(exceptionRefused)
		}
		if why != "" && why != s.why && ctx.Err() == nil {
			c.Logger.Warn("a frozen group does not go back yet; retrying", "child", group, "rollout", x.GetRollout(), "error", err)
		}
		s.why = why
	})
	return s.why
}

// askException asks this group, or one below it, to add an exception to its freeze in a person's name.
func (r *Runner) askException(ctx context.Context, group, by string, x *catalogv1.FreezeException) error {
	if group == r.Group {
		return r.Node.Change(ctx, by, &catalogv1.Change{Kind: &catalogv1.Change_AddFreezeException{AddFreezeException: x}})
	}
	_, err := route.ChangeGroup(ctx, r.Router, group, by, &adminv1.SetFreezeRequest{Group: group, Exception: x},
		adminv1.AdminServiceClient.SetFreeze)
	return err
}
