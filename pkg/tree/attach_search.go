package tree

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// This file decides when a child tries to attach, and to which address. attach_client.go serves the stream.

// run keeps the group attached to a parent until the leader's term ends. Whenever a stream ends or an attempt
// fails, it pauses and tries again.
func (a *attachClient) run() {
	node := a.leader.node
	ctx := a.leader.ctx
	defer a.update(func() {
		a.group = ""
		a.foreignEpoch = ""
	})

	backoffs := attachBackoffs{
		refused:  node.backoff(node.cfg.Timeouts.Backoff),
		away:     node.backoff(node.cfg.Timeouts.Away),
		replaced: node.backoff(node.cfg.Timeouts.Backoff),
	}
	a.answerTimeout = node.cfg.Timeouts.Call
	a.awaitLevel()

	search := parentSearch{node: node, parents: a.newProber(ctx, known.Parent), fallbacks: a.newProber(ctx, known.Fallback)}
	defer search.parents.stop()
	defer search.fallbacks.stop()

	lastLogged := "" // the error in the last log line
	for ctx.Err() == nil {
		// An attempt returns only when it has failed or its stream has ended, so it always has an error.
		attempt := search.attach(ctx)
		if ctx.Err() != nil {
			return
		}

		a.adaptAnswerTimeout(attempt)
		if attempt.attached {
			// What the probers have found before that stream is out of date.
			search.parents.discardResults()
			search.fallbacks.discardResults()
		}

		a.noteDetached(attempt.err)
		level := detachedLogLevel(attempt.err, lastLogged)
		lastLogged = attempt.err.Error()
		node.log.Log(ctx, level, "not attached to a parent", "error", attempt.err)

		delay, endOnReconnect := backoffs.pauseAfter(attempt)
		if !node.pauseForParents(ctx, delay, endOnReconnect) {
			return
		}
	}
}

// parentSearch decides where each attempt to attach goes.
type parentSearch struct {
	node *Node
	// A prober finds out which of its addresses answer, and then calls attachToAny.
	parents, fallbacks *prober
	firstIndex         int       // the index of the parent's address to try first
	unreachableSince   time.Time // when the attempts to reach the parent began to fail
}

// attach makes one attempt at the parent. If the parent has been unreachable for Timeouts.Fallback, it then tries
// the fallback parents, and returns that attempt instead.
func (s *parentSearch) attach(ctx context.Context) attachAttempt {
	attempt := s.parents.attach(s.firstIndex)
	s.firstIndex = attempt.next
	if attempt.attached {
		s.unreachableSince = time.Time{}
		return attempt
	}

	if s.unreachableSince.IsZero() {
		s.unreachableSince = time.Now()
	}
	hasFallback := len(s.node.fallbackParents()) > 0
	isFallbackDue := time.Since(s.unreachableSince) >= s.node.cfg.Timeouts.Fallback
	if hasFallback && isFallbackDue && ctx.Err() == nil {
		return s.fallbacks.attach(0 /* first index */)
	}
	return attempt
}

// adaptAnswerTimeout sets how long the next attempt waits for the first answer of a parent.
func (a *attachClient) adaptAnswerTimeout(attempt attachAttempt) {
	timeouts := &a.leader.node.cfg.Timeouts
	if attempt.attached {
		a.answerTimeout = timeouts.Call
	} else if errors.Is(attempt.err, errSilent) {
		// The answer may be on its way, behind a long queue on the link. Wait longer next time.
		a.answerTimeout = max(min(2*a.answerTimeout, timeouts.Silence), timeouts.Call)
	}
}

// attachBackoffs has one backoff for each way in which attempts to attach fail.
type attachBackoffs struct {
	refused backoff // the parents refuse this group
	away    backoff // the parents do not answer
	// At an older parent, the leaders of two groups with the same path replace each other's stream again and
	// again. replaced slows them down.
	replaced backoff
}

// pauseAfter returns the pause before the next attempt. endOnReconnect means that the pause may end as soon as a
// connection to a parent works again.
func (b *attachBackoffs) pauseAfter(attempt attachAttempt) (delay time.Duration, endOnReconnect bool) {
	if attempt.refused {
		return b.refused.nextPause(), false
	}
	if attempt.attached && errors.Is(attempt.err, errReplaced) {
		return b.replaced.nextPause(), false
	}

	if attempt.attached {
		b.refused.reset()
		b.away.reset()
		b.replaced.reset()
	}
	return b.away.nextPause(), true
}

// detachedLogLevel returns the level at which to log why the group is not attached. lastLogged is the error in
// the last such line.
func detachedLogLevel(err error, lastLogged string) slog.Level {
	if err.Error() == lastLogged {
		return slog.LevelDebug
	}
	if errors.Is(err, errAttachAgain) {
		return slog.LevelInfo // the stream was ended on purpose
	}
	return slog.LevelWarn
}

// isParentFailure reports whether a stream ended because of what the parent sent or failed to send. Another
// parent may do better.
func isParentFailure(err error) bool { return isRefusal(err) || errors.Is(err, errSilent) }

// isRefusal reports whether err means that one side has refused the other or has sent an invalid message.
// Trying again soon would then fail in the same way.
func isRefusal(err error) bool {
	if errors.Is(err, errAttachAgain) {
		return false
	}
	return errors.Is(err, ErrRefused) || errors.Is(err, ErrRubbish)
}

// attachAttempt is the result of an attempt to attach at a list of addresses.
type attachAttempt struct {
	// attached is set if an address led to the parent's leader, and the stream worked.
	attached bool
	// refused is set if every address answered, and each one refused or sent invalid messages. Only a person
	// can change that.
	refused bool
	// next is the index of the address at which the next attempt begins.
	next int
	// err is the reason why the stream ended, or why there was no stream.
	err error
}

// attachToAny tries the addresses in turn, beginning at the index first, and attaches at the first address
// that leads to the parent's leader. It returns when that stream ends, or when all addresses have failed.
// fallback is set if the addresses belong to a fallback parent.
//
// A member that is not the leader answers with a redirect to the leader. If the leader can't be reached there,
// that member is tried again after all other addresses, and is asked to relay the stream.
func (a *attachClient) attachToAny(ctx context.Context, addrs []string, first int, fallback bool) attachAttempt {
	round := &addressRound{client: a, addrs: addrs, isFallback: fallback}
	for i := range addrs {
		if attempt, done := round.tryDirectly(ctx, (first+i)%len(addrs)); done {
			return attempt
		}
	}
	for _, index := range round.relays {
		if attempt, done := round.tryAsRelay(ctx, index); done {
			return attempt
		}
	}

	errs := round.errs
	if len(errs) == 0 {
		errs = append(errs, errors.New("the parents redirect to each other"))
	}
	// The errors are sorted, so that the same errors give the same text and are not logged again.
	slices.SortFunc(errs, func(x, y error) int { return strings.Compare(x.Error(), y.Error()) })
	return attachAttempt{
		refused: round.refusals == len(errs),
		next:    (first + 1) % len(addrs),
		err:     errors.Join(errs...),
	}
}

// addressRound is the state of one call of attachToAny.
type addressRound struct {
	client     *attachClient
	addrs      []string
	isFallback bool

	relays   []int   // the indexes of the addresses that have answered with a redirect
	errs     []error // why the addresses have failed
	refusals int     // how many of errs are refusals
}

// tryDirectly attaches at the address with the given index, and follows its redirects. done is false if the next
// address must be tried.
func (r *addressRound) tryDirectly(ctx context.Context, index int) (_ attachAttempt, done bool) {
	addr := r.addrs[index]
	route := addr // names the address in errors
	for hop := range maxRedirects {
		attached, redirect, err := r.client.runSession(ctx, addr, r.isFallback, false /* relay */)
		if endsRound(ctx, attached, err) {
			return r.result(index, addr, attached, err), true
		}
		if attached {
			r.client.noteParentFailure(route, err)
		}

		if hop == 0 && redirect != "" {
			r.relays = append(r.relays, index)
		}
		if redirect == "" || redirect == addr {
			r.addFailure(route, err)
			break
		}
		addr = redirect
		route = r.addrs[index] + ", which leads to " + message.Shorten(addr)
	}
	return attachAttempt{}, false
}

// tryAsRelay asks the member at the address with the given index to relay the stream to its leader. done is false
// if the next address must be tried.
func (r *addressRound) tryAsRelay(ctx context.Context, index int) (_ attachAttempt, done bool) {
	addr := r.addrs[index]
	route := addr + " as a relay"
	attached, redirect, err := r.client.runSession(ctx, addr, r.isFallback, true /* relay */)
	if endsRound(ctx, attached, err) {
		return r.result(index, addr, attached, err), true
	}
	if attached {
		r.client.noteParentFailure(route, err)
	}

	if redirect != "" {
		err = errors.New("it does not relay now, or its agent is too old for that")
	}
	r.addFailure(route, err)
	return attachAttempt{}, false
}

// endsRound reports whether no further address is tried after a session with the given results.
func endsRound(ctx context.Context, attached bool, err error) bool {
	streamWorked := attached && !isParentFailure(err)
	return ctx.Err() != nil || streamWorked
}

// result returns the attempt that has ended with a session at addr. That is the address with the given index, or
// the one to which it has redirected.
func (r *addressRound) result(index int, addr string, attached bool, err error) attachAttempt {
	// Begin the next attempt at the following address if the agent at this address may hang. That is possible if
	// this agent served the stream itself, and the stream did not end on purpose.
	next := index
	mayHang := attached && addr == r.addrs[index] && !errors.Is(err, errAttachAgain)
	if mayHang {
		next = (index + 1) % len(r.addrs)
	}
	return attachAttempt{attached: attached, next: next, err: err}
}

func (r *addressRound) addFailure(route string, err error) {
	r.errs = append(r.errs, fmt.Errorf("%s: %w", route, err))
	if isRefusal(err) {
		r.refusals++
	}
}

// noteParentFailure records that a parent has failed after it had accepted this group. It also forgets the
// revision of headquarters that the parent has reported, which may be invalid, too.
func (a *attachClient) noteParentFailure(route string, err error) {
	a.head.Store(0)
	a.noteDetached(fmt.Errorf("%s: %w", route, err))
}
