package transfer

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// scheduler decides which content uses a link next, and when. A Fetcher has one for its requests, and a Server has
// one for the pieces that it sends.
//
// Each of them waits for a turn. A turn begins when the limits have paid for all earlier ones, and when the pacer has
// room for it. Among the turns that may begin, the highest priority goes first. Within a priority, groups get equal
// shares. Then the smaller image goes first, and then the blob that lacks less, so that blobs finish one after another
// and can be passed on. A small share goes to the turn that has waited longest, and pulls leave a larger one to what they
// overtake.
type scheduler struct {
	configuredLimit limit // applies to all turns; its owner may change it

	mu          sync.Mutex
	budget      Budget
	budgetLimit limit // by the budget
	pacer       pacer
	waiting     []*turn
	detached    map[*turn]bool // those that have left the pacer, and whose content may come at any time
	share       fairShare
	pushCredit  int64            // the bytes of pulls for which lower classes have not had their share
	groupEnd    map[string]int64 // by group: where its last turn ended, on the scale of front
	virtualTime int64            // where the last turn began that was chosen by the order
	timer       *time.Timer      // for the limits

	measuredRate int64 // bytes per second: see capacity.go
	measuredAt   time.Time
}

// turnRequest is what a turn is asked for.
type turnRequest struct {
	rank      func() Rank
	group     string // that gets the content, if several share the link
	off       int64
	left      func() int64 // of the blob; nil: not known
	size      int64        // bytes that it wants; once it has begun, those that it may have
	divisible bool         // it takes less than it wants
	budgeted  bool         // the budget applies
	paced     bool         // the pacer applies
	// recall ends a request that is to be sent again, with a new turn. It may be nil.
	recall func()
}

// turn is the permission for one request or piece.
type turn struct {
	turnRequest
	scheduler *scheduler
	ready     chan struct{}
	err       error // why it was refused; set before ready is closed

	// The following fields are guarded by scheduler.mu.
	lastRank     Rank  // at the last grant while it waited
	bytesLeft    int64 // likewise: what left returned
	virtualStart int64 // likewise: its place on the scale of scheduler.front
	prepaid      int64 // bytes that were charged and have not arrived
	lease        lease // its part of the pacer's window
	expiryTimer  *time.Timer
	abandoned    bool // see abandon
	flowing      bool // the last answer was content
}

// acquire waits until a turn begins. Unless it returns an error, the caller must end the turn.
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
	if s.budget.Stop.Reason != "" {
		s.waiting = slices.DeleteFunc(s.waiting, s.refuse)
	}

	now := time.Now()
	for len(s.waiting) > 0 && s.grant(now) {
	}
	if len(s.waiting) == 0 {
		return
	}
	// Only the limits need a timer. The pacer gets room when a turn changes, and a budget of 0 ends in setBudget.
	if d := cmp.Or(min(s.configuredLimit.delay(now), configuredPoll), s.budgetLimit.delay(now)); d > 0 && d != never {
		s.timer = time.AfterFunc(d, func() { s.update(func() {}) })
	}
}

// refuse ends a waiting turn with the budget's StoppedError if the budget applies to it, and reports whether
// it did. The caller holds s.mu.
func (s *scheduler) refuse(t *turn) bool {
	t.lastRank = t.rank()
	if !s.budgetApplies(t) {
		return false
	}
	t.err = s.budget.Stop
	close(t.ready)
	return true
}

// grant begins the next turn, and reports whether there was a turn that could begin. The caller holds s.mu.
func (s *scheduler) grant(now time.Time) bool {
	if s.configuredLimit.delay(now) > 0 {
		return false
	}

	for _, t := range s.waiting {
		t.lastRank = t.rank()
		t.virtualStart = max(s.groupEnd[t.group], s.virtualTime)
		if t.left != nil {
			t.bytesLeft = t.left()
		}
	}

	isBudgetSpent := s.budgetLimit.delay(now) > 0
	mayBegin := func(t *turn) bool { return !isBudgetSpent || !s.budgetApplies(t) }
	t, isOldest := s.next(mayBegin)
	if t != nil && t.paced && !s.pacer.hasRoom(t.lastRank.Priority, s.sizeOf(t)) {
		// The next paced turn must wait for room, and no other paced turn may overtake it.
		t, isOldest = s.next(func(t *turn) bool { return !t.paced && mayBegin(t) })
	}
	if t == nil {
		return false
	}

	t.size = s.sizeOf(t)
	if t.paced {
		t.lease = s.pacer.begin(t.lastRank.Priority, t.size)
		t.size, t.expiryTimer = t.lease.size, time.AfterFunc(s.pacer.requestTimeout(), t.expire)
	}

	t.budgeted = s.budgetApplies(t)
	t.prepaid = t.size
	s.charge(t, now, t.size)
	s.share.record(t.size, isOldest)
	s.countPushCredit(t)
	s.countGroupShare(t)

	s.waiting = without(s.waiting, t)
	close(t.ready)
	return true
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

// next returns the turn to begin, with the same results as pick. If that turn is a pull, but the other classes
// have enough credit, it returns the best of their turns instead.
func (s *scheduler) next(mayBegin func(*turn) bool) (_ *turn, isOldest bool) {
	t, isOldest := pick(&s.share, s.waiting, mayBegin, (*turn).compare, s.sizeOf)
	if t == nil || !t.lastRank.ClientWaits {
		return t, isOldest
	}

	isNoPull := func(t *turn) bool { return !t.lastRank.ClientWaits && mayBegin(t) }
	other, isOldestOther := pick(&s.share, s.waiting, isNoPull, (*turn).compare, s.sizeOf)
	if other != nil && s.pushCredit >= pullBytesPerPushByte*s.sizeOf(other) {
		return other, isOldestOther
	}
	return t, isOldest
}

// compare returns a negative number if t goes before other. The comment on scheduler explains the order.
func (t *turn) compare(other *turn) int {
	return cmp.Or(cmp.Compare(other.lastRank.class(), t.lastRank.class()), cmp.Compare(t.virtualStart, other.virtualStart),
		t.lastRank.compare(other.lastRank), cmp.Compare(t.bytesLeft, other.bytesLeft), cmp.Compare(t.off, other.off))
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

	maps.DeleteFunc(s.groupEnd, func(_ string, at int64) bool { return at <= s.virtualTime })
	if s.groupEnd == nil {
		s.groupEnd = map[string]int64{}
	}
	s.groupEnd[t.group] = t.virtualStart + t.size
}

// budgetApplies reports whether the budget applies to a turn.
func (s *scheduler) budgetApplies(t *turn) bool {
	return t.budgeted && !(s.budget.UrgentExceeds && t.lastRank.Priority == urgent)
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
		s.budget, s.budgetLimit = b, b.limit()
		for t := range s.detached {
			if b.Limited {
				t.recall()
			}
		}
	})
}

// overtakes reports whether any waiting turn has a lower rank than r.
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
	if s.budget.Stop.Reason == "" || !s.budgetApplies(&turn{turnRequest: turnRequest{budgeted: true}, lastRank: r}) {
		return nil
	}
	return s.budget.Stop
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
		if t.scheduler.pacer.expire(&t.lease) {
			t.detach()
		}
	})
}

// pause records that the source is itself waiting for the content. The request stays open, but it leaves the
// pacer's window, and its bytes are charged only when they come.
func (t *turn) pause() {
	t.scheduler.update(func() {
		if t.paced {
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
		t.recallIfOutdated() // it may have become so while its content flowed
	}
}

// recallIfOutdated recalls a request that is abandoned, or whose rank has risen. It does so only while the
// source keeps the request waiting, because content that is under way would be lost. A source soon reports
// when it waits again, and detach then repeats this check. The caller holds scheduler.mu.
func (t *turn) recallIfOutdated() {
	if !t.scheduler.detached[t] || t.flowing {
		return
	}

	rank := t.rank()
	noLongerLast := t.lastRank.Left >= LastInClass && rank.compare(t.lastRank) < 0
	if t.abandoned || rank.class() > t.lastRank.class() || noLongerLast {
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
