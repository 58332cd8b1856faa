package transfer

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// scheduler decides which content uses a link next, and when. A Fetcher has a scheduler for its requests, and
// a Server has one for the pieces that it sends.
//
// Each request or piece waits for a turn. A turn can begin when the rate limits have allowed the bytes of all
// earlier turns. There are two limits: the one from the site's configuration, and the budget. A request to a
// site outside the group also needs room in the pacer's window, which limits the bytes that are requested and
// have not arrived. Among the turns that can begin, the order is:
//
//  1. The highest class goes first: urgent, rollout, pull (a client waits for the content), push, backlog.
//  2. Within a class, the groups that receive the content get equal shares.
//  3. The smaller image goes first.
//  4. The blob with fewer missing bytes goes first, so that blobs finish one after another and can be passed on.
//
// Two exceptions prevent starvation. A small share of the link goes to the turn that has waited longest (see
// pick). And pulls leave a quarter of the link to the classes that they overtake.
//
// A source may keep a request waiting, for example while it fetches the blob itself. The turn is then
// detached: it leaves the pacer's window. If its rank rises or the budget changes, the scheduler recalls it:
// the request is cancelled, and sent again with a new turn.
type scheduler struct {
	// configuredLimit applies to all turns. The owner of its rate.Limiter may change the rate at any time.
	configuredLimit limit

	// mu guards all following fields.
	mu          sync.Mutex
	budget      Budget
	budgetLimit limit       // the limit that follows from budget
	timer       *time.Timer // fires when a limit may allow the next turn
	pacer       pacer

	waiting []*turn // the turns that have not begun, oldest first
	// detached has the turns whose source keeps them waiting. They no longer count against the pacer's window, and their
	// content may come at any time.
	detached map[*turn]bool

	share      fairShare
	pushCredit int64 // the bytes of pulls for which pushes and the backlog have not yet had their share

	// Groups get equal shares by fair queueing. Each group has a position on a virtual scale, which advances by the bytes
	// that it gets, and the group with the lowest position is next.
	groupEnd    map[string]int64 // the position at which the last turn of each group ended
	virtualTime int64            // the position from which a group starts after it was idle: see countGroupShare

	// measuredRate is the capacity of the link in bytes per second, as measured at measuredAt: see capacity.go.
	measuredRate int64
	measuredAt   time.Time
}

// turnRequest describes the content for which a turn is needed.
type turnRequest struct {
	rank         func() Rank  // returns the current rank of the content
	group        string       // the group that gets the content, if several groups share the link
	off          int64        // the offset of the content in its blob
	missingBytes func() int64 // returns the missing bytes of the blob; it is nil if they are not known
	// size is the number of bytes that the caller asks for. Once the turn has begun, it is the number that was granted.
	size int64

	divisible bool // the caller accepts fewer bytes than size
	budgeted  bool // the budget applies
	paced     bool // the pacer applies

	// recall cancels the turn's request, so that it is sent again with a new turn. It may be nil.
	recall func()
}

// turn is the permission to send one request or piece.
type turn struct {
	turnRequest
	scheduler *scheduler
	ready     chan struct{} // closed when the turn begins or is refused
	err       error         // why the turn was refused; it is set before ready is closed

	// The following fields are guarded by scheduler.mu. refreshWaiting updates the first three.
	lastRank Rank // the last result of rank
	// bytesLeft is the last result of missingBytes.
	bytesLeft    int64
	virtualStart int64 // the turn's position on the scale of scheduler.virtualTime

	prepaid     int64       // the bytes that were charged to the limits and have not arrived
	lease       lease       // the turn's part of the pacer's window
	expiryTimer *time.Timer // calls expire if the request takes too long
	abandoned   bool        // nobody needs the content any more
	flowing     bool        // the source's last answer was content, and not a report that it waits
}

// acquire waits until a turn begins. Unless it returns an error, the caller must end the turn. The error is
// the budget's StoppedError if the budget refuses the content, or else the cause of ctx.
func (s *scheduler) acquire(ctx context.Context, req turnRequest) (*turn, error) {
	t := &turn{turnRequest: req, scheduler: s, ready: make(chan struct{})}
	s.update(func() { s.waiting = append(s.waiting, t) })
	select {
	case <-t.ready:
		return t, t.err
	case <-ctx.Done():
		t.end()
		return nil, context.Cause(ctx)
	}
}

// spend waits for a turn whose bytes the caller sends at once. Such a turn needs no end.
func (s *scheduler) spend(ctx context.Context, req turnRequest) error {
	_, err := s.acquire(ctx, req)
	return err
}

// update calls fn with s.mu held, and then begins all turns that can begin.
func (s *scheduler) update(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()

	if s.timer != nil {
		s.timer.Stop()
	}
	if s.budgetRefuses() {
		s.refuseBudgetedTurns()
	}

	now := time.Now()
	for len(s.waiting) > 0 {
		if granted := s.grant(now); !granted {
			break
		}
	}
	if len(s.waiting) > 0 {
		s.wakeUpAfterLimit(now)
	}
}

// wakeUpAfterLimit sets the timer for when a rate limit allows the next turn. No timer is needed for a full pacer
// or a budget of 0, because update is called whenever a turn or the budget changes. The caller holds s.mu.
func (s *scheduler) wakeUpAfterLimit(now time.Time) {
	delay := s.limitDelay(now)
	if delay > 0 && delay != never {
		// An update without a change only begins the turns that can begin by then.
		s.timer = time.AfterFunc(delay, func() { s.update(func() {}) })
	}
}

// limitDelay returns how long to wait before the rate limits are checked again. The caller holds s.mu.
func (s *scheduler) limitDelay(now time.Time) time.Duration {
	configuredDelay := s.configuredLimit.delay(now)
	budgetDelay := s.budgetLimit.delay(now)
	if configuredDelay == 0 {
		return budgetDelay
	}
	// The configured limit may change at any time, so check it often.
	return min(configuredDelay, configuredPoll)
}

// budgetRefuses reports whether the budget has a Stop, so that it refuses content instead of letting it wait. The
// caller holds s.mu.
func (s *scheduler) budgetRefuses() bool { return s.budget.Stop.Reason != "" }

// refuseBudgetedTurns ends the waiting turns to which the budget applies, with the budget's StoppedError. The
// caller holds s.mu.
func (s *scheduler) refuseBudgetedTurns() {
	s.waiting = slices.DeleteFunc(s.waiting, func(t *turn) bool {
		t.lastRank = t.rank()
		if !s.budgetApplies(t) {
			return false
		}
		t.err = s.budget.Stop
		close(t.ready)
		return true
	})
}

// grant begins the next turn, and reports whether there was a turn that could begin. The caller holds s.mu.
func (s *scheduler) grant(now time.Time) (granted bool) {
	if s.configuredLimit.delay(now) > 0 {
		return false
	}

	s.refreshWaiting()
	t, isOldest := s.nextTurn(now)
	if t == nil {
		return false
	}
	s.begin(t, isOldest, now)
	return true
}

// refreshWaiting updates the values by which the waiting turns are ordered.
func (s *scheduler) refreshWaiting() {
	for _, t := range s.waiting {
		t.lastRank = t.rank()
		t.virtualStart = max(s.groupEnd[t.group], s.virtualTime)
		if t.missingBytes != nil {
			t.bytesLeft = t.missingBytes()
		}
	}
}

// nextTurn returns the best turn that the budget and the pacer allow now, or nil. isOldest is as in bestTurn.
func (s *scheduler) nextTurn(now time.Time) (_ *turn, isOldest bool) {
	isBudgetSpent := s.budgetLimit.delay(now) > 0
	budgetAllows := func(t *turn) bool { return !isBudgetSpent || !s.budgetApplies(t) }
	best, isOldest := s.bestTurn(budgetAllows)
	if best != nil && best.paced && !s.pacer.hasRoom(best.lastRank.Priority, s.sizeOf(best)) {
		// The best turn must wait for room in the pacer's window. No other paced turn may overtake it, so choose
		// among the turns that are not paced.
		return s.bestTurn(func(t *turn) bool { return !t.paced && budgetAllows(t) })
	}
	return best, isOldest
}

// begin fixes the size of a waiting turn, counts it against the limits and the shares, and wakes its caller.
func (s *scheduler) begin(t *turn, isOldest bool, now time.Time) {
	t.size = s.sizeOf(t)
	if t.paced {
		t.lease = s.pacer.begin(t.lastRank.Priority, t.size)
		t.size = t.lease.size // the pacer may grant less
		t.expiryTimer = time.AfterFunc(s.pacer.requestTimeout(), t.expire)
	}

	// Decide now whether the budget applies, so that later charges and refunds go to the same limits.
	t.budgeted = s.budgetApplies(t)
	t.prepaid = t.size
	s.charge(t, now, t.size)
	s.share.record(t.size, isOldest)
	s.countPushCredit(t)
	s.countGroupShare(t)

	s.waiting = without(s.waiting, t)
	close(t.ready)
}

const (
	// pullBytesPerPushByte is the ratio in which pulls share a link with pushes and the backlog. It leaves a
	// quarter of the link to those lower classes.
	pullBytesPerPushByte = 3
	// maxPushCredit bounds the credit that the lower classes save up while they have nothing to send.
	maxPushCredit = 1 << 20
)

// countPushCredit updates pushCredit for a turn that begins. A pull adds credit, and a turn of a lower class
// uses it up.
func (s *scheduler) countPushCredit(t *turn) {
	switch {
	case t.lastRank.ClientWaits:
		s.pushCredit += t.size
	case t.lastRank.Priority <= push:
		saved := min(s.pushCredit, maxPushCredit)
		s.pushCredit = max(saved-pullBytesPerPushByte*t.size, 0)
	}
}

// bestTurn returns the turn that goes first among those for which mayBegin returns true, or nil. isOldest reports
// whether it has waited longest among the turns that were compared, which s.share needs to know.
func (s *scheduler) bestTurn(mayBegin func(*turn) bool) (_ *turn, isOldest bool) {
	t, isOldest := pick(&s.share, s.waiting, mayBegin, (*turn).compare, s.sizeOf)
	if t == nil || !t.lastRank.ClientWaits {
		return t, isOldest
	}

	// The first turn is a pull. It lets the best turn of the other classes pass, if pushCredit covers that turn.
	mayBeginAsNonPull := func(t *turn) bool { return !t.lastRank.ClientWaits && mayBegin(t) }
	other, isOldestOther := pick(&s.share, s.waiting, mayBeginAsNonPull, (*turn).compare, s.sizeOf)
	if other != nil && s.pushCredit >= pullBytesPerPushByte*s.sizeOf(other) {
		return other, isOldestOther
	}
	return t, isOldest
}

// compare returns a negative number if t goes before other. The comment on scheduler explains the order.
func (t *turn) compare(other *turn) int {
	return cmp.Or(
		cmp.Compare(other.lastRank.class(), t.lastRank.class()),
		cmp.Compare(t.virtualStart, other.virtualStart),
		t.lastRank.compare(other.lastRank),
		cmp.Compare(t.bytesLeft, other.bytesLeft),
		cmp.Compare(t.off, other.off),
	)
}

// countGroupShare counts a turn that begins towards the share of its group. It also moves virtualTime to the
// lowest position among this turn and the waiting turns of the same or a higher class. No turn starts before
// virtualTime, so a group saves up no share while it has nothing to send.
func (s *scheduler) countGroupShare(t *turn) {
	s.virtualTime = t.virtualStart
	for _, other := range s.waiting {
		if other.lastRank.class() >= t.lastRank.class() {
			s.virtualTime = min(s.virtualTime, other.virtualStart)
		}
	}

	// A group whose last turn ended by virtualTime starts at virtualTime anyway, so it needs no entry.
	maps.DeleteFunc(s.groupEnd, func(_ string, at int64) bool { return at <= s.virtualTime })
	if s.groupEnd == nil {
		s.groupEnd = map[string]int64{}
	}
	s.groupEnd[t.group] = t.virtualStart + t.size
}

func (s *scheduler) budgetApplies(t *turn) bool {
	return t.budgeted && s.budgetAppliesToRank(t.lastRank)
}

// budgetAppliesToRank reports whether the budget applies to content of a rank. The caller holds s.mu.
func (s *scheduler) budgetAppliesToRank(r Rank) bool {
	isExempt := s.budget.UrgentExceeds && r.Priority == urgent
	return !isExempt
}

// sizeOf returns how many bytes a turn gets if it begins now.
func (s *scheduler) sizeOf(t *turn) int64 {
	if !t.divisible {
		return t.size
	}

	size := min(t.size, s.configuredLimit.requestSize())
	if s.budgetApplies(t) {
		size = min(size, s.budgetLimit.requestSize())
	}
	if t.paced {
		size = min(size, s.pacer.requestSize())
	}
	return size
}

// requestSize returns the maximum number of bytes that a turn for req would get now.
func (s *scheduler) requestSize(req turnRequest) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	req.size = MaxBlob
	return s.sizeOf(&turn{turnRequest: req, lastRank: req.rank()})
}

// charge counts n bytes against the limits that apply to a turn. The caller holds s.mu.
func (s *scheduler) charge(t *turn, now time.Time, n int64) {
	s.configuredLimit.charge(now, n)
	if t.budgeted {
		s.budgetLimit.charge(now, n)
	}
}

// configuredPoll is how soon a waiting turn notices that the configured limit was changed.
const configuredPoll = 250 * time.Millisecond

// setBudget replaces the budget. If the new budget has a limit, it recalls the detached requests, so that they
// wait for a turn under that limit.
func (s *scheduler) setBudget(b Budget) {
	s.update(func() {
		if b == s.budget {
			return
		}

		s.budget = b
		s.budgetLimit = b.limit()
		if b.Limited {
			for t := range s.detached {
				t.recall()
			}
		}
	})
}

// overtakes reports whether content of the rank r would go before any of the waiting turns.
func (s *scheduler) overtakes(r Rank) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.waiting, func(t *turn) bool { return r.compare(t.rank()) < 0 })
}

// isStopped reports whether the budget lets no content pass.
func (s *scheduler) isStopped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.budget.Limited && s.budget.Rate <= 0
}

// stopError returns the error with which the budget refuses content of a rank, or nil.
func (s *scheduler) stopError(r Rank) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.budgetRefuses() && s.budgetAppliesToRank(r) {
		return s.budget.Stop
	}
	return nil
}

// reorder is called when a rank has risen. It recalls the affected requests that a source keeps waiting,
// because the source must learn the new priority.
func (s *scheduler) reorder() {
	s.update(func() {
		for t := range s.detached {
			t.recallIfOutdated()
		}
	})
}

// isLong calls pacer.isLong with the lock held.
func (s *scheduler) isLong() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pacer.isLong()
}

// horizon returns the pacer's horizon for the highest recent rate.
func (s *scheduler) horizon() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pacer.horizon(s.pacer.peakRate)
}

// recordLookup records how long the source has waited for its registry before its first answer.
func (t *turn) recordLookup(took time.Duration) {
	if t.paced {
		t.scheduler.update(func() { t.scheduler.pacer.recordLookup(took) })
	}
}

// recordBytes records a message of n bytes. Bytes that were not prepaid are charged to the limits now.
func (t *turn) recordBytes(n int64) {
	t.scheduler.update(func() {
		t.flowing = true
		t.scheduler.charge(t, time.Now(), max(n-t.prepaid, 0))
		t.prepaid = max(t.prepaid-n, 0)
		if t.paced {
			t.scheduler.pacer.recordBytes(&t.lease, n)
		}
	})
}

// expire takes a turn that lasts too long out of the pacer's window, so that one request without an answer
// holds up no other request.
func (t *turn) expire() {
	t.scheduler.update(func() {
		if wasOpen := t.scheduler.pacer.expire(&t.lease); wasOpen {
			t.detach()
		}
	})
}

// noteSourceWaits records that the source is itself waiting for the content. The request stays open, but it leaves the
// pacer's window, and its bytes are charged only when they come.
func (t *turn) noteSourceWaits() {
	t.scheduler.update(func() {
		if t.paced {
			// The source sends its first report only after the time firstWaiting, which is not part of the
			// round trip.
			t.scheduler.pacer.recordAnswer(&t.lease, firstWaiting)
		}
		t.refund()
		t.detach()
	})
}

// detach adds the turn to scheduler.detached, if its request can be recalled. The caller holds scheduler.mu.
func (t *turn) detach() {
	if t.scheduler.detached == nil {
		t.scheduler.detached = map[*turn]bool{}
	}
	if t.recall != nil {
		t.scheduler.detached[t] = true
		t.flowing = false
		t.recallIfOutdated() // the request may have become outdated while its content flowed
	}
}

// recallIfOutdated recalls a request in three cases:
//
//   - Nobody needs its content any more.
//   - Its class has risen.
//   - It was last in its class, and now has a better rank.
//
// It recalls only while the source keeps the request waiting, because content that is under way would be lost. When
// the source next reports that it waits, detach repeats this check. The caller holds scheduler.mu.
func (t *turn) recallIfOutdated() {
	if !t.scheduler.detached[t] || t.flowing {
		return
	}

	rank := t.rank()
	hasHigherClass := rank.class() > t.lastRank.class()
	isNoLongerLast := t.lastRank.Left >= LastInClass && rank.compare(t.lastRank) < 0
	if t.abandoned || hasHigherClass || isNoLongerLast {
		t.recall()
	}
}

// abandon records that nobody needs the turn's content. The request is recalled as soon as none of its content
// is under way.
func (t *turn) abandon() {
	t.scheduler.update(func() {
		t.abandoned = true
		t.recallIfOutdated()
	})
}

// end ends the turn. Bytes that have not arrived are not charged.
func (t *turn) end() {
	t.scheduler.update(func() {
		t.refund()
		t.scheduler.waiting = without(t.scheduler.waiting, t)
		delete(t.scheduler.detached, t)
	})
}

// refund returns the prepaid bytes to the limits, and the turn's lease to the pacer. The caller holds
// scheduler.mu.
func (t *turn) refund() {
	t.scheduler.charge(t, time.Now(), -t.prepaid)
	t.prepaid = 0
	t.scheduler.pacer.release(&t.lease)
	if t.expiryTimer != nil {
		t.expiryTimer.Stop()
	}
}
