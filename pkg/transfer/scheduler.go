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
	configured limit // applies to all turns; its owner may change it

	mu         sync.Mutex
	budget     Budget
	allowed    limit // by the budget
	pacer      pacer
	waiting    []*turn
	loose      map[*turn]bool // those that have left the pacer, and whose content may come at any time
	share      share
	pushCredit int64            // the bytes of pulls for which lower classes have not had their share
	served     map[string]int64 // by group: where its last turn ended, on the scale of front
	front      int64            // where the last turn began that was chosen by the order
	timer      *time.Timer      // for the limits

	carries   int64 // bytes per second: see capacity.go
	carriedAt time.Time
}

// wish is what a turn is asked for.
type wish struct {
	rank     func() Rank
	group    string // that gets the content, if several share the link
	off      int64
	left     func() int64 // of the blob; nil: not known
	size     int64        // bytes that it wants; once it has begun, those that it may have
	divides  bool         // it takes less than it wants
	budgeted bool         // the budget applies
	paced    bool         // the pacer applies
	// recall ends a request that is to be sent again, with a new turn. It may be nil.
	recall func()
}

// turn is the permission for one request or piece.
type turn struct {
	wish
	s     *scheduler
	ready chan struct{}
	err   error // why it was refused; set before ready is closed

	// The following fields are guarded by scheduler.mu.
	ranked  Rank  // at the last grant while it waited
	lacks   int64 // likewise: what left returned
	start   int64 // likewise: its place on the scale of scheduler.front
	paid    int64 // bytes that were charged and have not arrived
	lease   lease // its part of the pacer's window
	overdue *time.Timer
	unused  bool // see abandon
	flows   bool // the last answer was content
}

// take waits for the turn of a request. Without an error, the caller must end it.
func (s *scheduler) take(ctx context.Context, w wish) (*turn, error) {
	t := &turn{wish: w, s: s, ready: make(chan struct{})}
	s.change(func() { s.waiting = append(s.waiting, t) })
	select {
	case <-t.ready:
		return t, t.err
	case <-ctx.Done():
		t.end()
		return nil, context.Cause(ctx)
	}
}

// spend waits for a turn whose bytes are sent at once.
func (s *scheduler) spend(ctx context.Context, w wish) error {
	_, err := s.take(ctx, w)
	return err
}

// change calls fn with the lock, and then begins the turns that can begin.
func (s *scheduler) change(fn func()) {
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
	if d := cmp.Or(min(s.configured.delay(now), configuredPoll), s.allowed.delay(now)); d > 0 && d != never {
		s.timer = time.AfterFunc(d, func() { s.change(func() {}) })
	}
}

// refuse ends a turn that the budget stops, and reports whether it did.
func (s *scheduler) refuse(t *turn) bool {
	t.ranked = t.rank()
	if !s.budgets(t) {
		return false
	}
	t.err = s.budget.Stop
	close(t.ready)
	return true
}

// grant begins the next turn, if there is one that can.
func (s *scheduler) grant(now time.Time) bool {
	if s.configured.delay(now) > 0 {
		return false
	}
	for _, t := range s.waiting {
		t.ranked = t.rank()
		t.start = max(s.served[t.group], s.front)
		if t.left != nil {
			t.lacks = t.left()
		}
	}
	spent := s.allowed.delay(now) > 0
	may := func(t *turn) bool { return !spent || !s.budgets(t) }
	t, oldest := s.next(may)
	if t != nil && t.paced && !s.pacer.hasRoom(t.ranked.Priority, s.sizeOf(t)) {
		t, oldest = s.next(func(t *turn) bool { return !t.paced && may(t) })
	}
	if t == nil {
		return false
	}
	t.size = s.sizeOf(t)
	if t.paced {
		t.lease = s.pacer.begin(t.ranked.Priority, t.size)
		t.size, t.overdue = t.lease.size, time.AfterFunc(s.pacer.requestTimeout(), t.expire)
	}
	t.budgeted = s.budgets(t)
	t.paid = t.size
	s.charge(t, now, t.size)
	s.share.took(t.size, oldest)
	s.countPushCredit(t)
	s.serve(t)
	s.waiting = without(s.waiting, t)
	close(t.ready)
	return true
}

const (
	// pullBytesPerPushByte leaves a quarter of a link to pushes and the backlog.
	pullBytesPerPushByte = 3
	// maxPushCredit bounds what those save up while they have nothing to send.
	maxPushCredit = 1 << 20
)

func (s *scheduler) countPushCredit(t *turn) {
	switch {
	case t.ranked.ClientWaits:
		s.pushCredit += t.size
	case t.ranked.Priority <= push:
		saved := min(s.pushCredit, maxPushCredit)
		s.pushCredit = max(saved-pullBytesPerPushByte*t.size, 0)
	}
}

// next returns the turn to begin, as pick does. While pulls wait, lower classes get their part of the bytes.
func (s *scheduler) next(may func(*turn) bool) (_ *turn, isOldest bool) {
	t, isOldest := pick(&s.share, s.waiting, may, (*turn).compare, s.sizeOf)
	if t == nil || !t.ranked.ClientWaits {
		return t, isOldest
	}
	isNoPull := func(t *turn) bool { return !t.ranked.ClientWaits && may(t) }
	other, isOldestOther := pick(&s.share, s.waiting, isNoPull, (*turn).compare, s.sizeOf)
	if other != nil && s.pushCredit >= pullBytesPerPushByte*s.sizeOf(other) {
		return other, isOldestOther
	}
	return t, isOldest
}

func (t *turn) compare(other *turn) int {
	return cmp.Or(cmp.Compare(other.ranked.class(), t.ranked.class()), cmp.Compare(t.start, other.start),
		t.ranked.compare(other.ranked), cmp.Compare(t.lacks, other.lacks), cmp.Compare(t.off, other.off))
}

// serve counts a turn towards the share of its group. A group saves nothing up while it has nothing to send.
func (s *scheduler) serve(t *turn) {
	s.front = t.start
	for _, other := range s.waiting {
		if other.ranked.class() >= t.ranked.class() {
			s.front = min(s.front, other.start)
		}
	}
	maps.DeleteFunc(s.served, func(_ string, at int64) bool { return at <= s.front })
	if s.served == nil {
		s.served = map[string]int64{}
	}
	s.served[t.group] = t.start + t.size
}

// budgets reports whether the budget applies to a turn.
func (s *scheduler) budgets(t *turn) bool {
	return t.budgeted && !(s.budget.UrgentExceeds && t.ranked.Priority == urgent)
}

// sizeOf returns how many bytes a turn gets if it begins now.
func (s *scheduler) sizeOf(t *turn) int64 {
	if !t.divides {
		return t.size
	}
	size := min(t.size, s.configured.requestSize())
	if s.budgets(t) {
		size = min(size, s.allowed.requestSize())
	}
	if t.paced {
		size = min(size, s.pacer.requestSize())
	}
	return size
}

// requestSize returns the most bytes that a turn would get now.
func (s *scheduler) requestSize(w wish) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	w.size = MaxBlob
	return s.sizeOf(&turn{wish: w, ranked: w.rank()})
}

func (s *scheduler) charge(t *turn, now time.Time, n int64) {
	s.configured.charge(now, n)
	if t.budgeted {
		s.allowed.charge(now, n)
	}
}

// configuredPoll is how soon a waiting turn notices that the configured limit was changed.
const configuredPoll = 250 * time.Millisecond

// setBudget replaces the budget.
func (s *scheduler) setBudget(b Budget) {
	s.change(func() {
		if b == s.budget {
			return
		}
		s.budget, s.allowed = b, b.limit()
		for t := range s.loose {
			if b.Limited {
				t.recall()
			}
		}
	})
}

// overtakes reports whether turns of a lower rank wait.
func (s *scheduler) overtakes(r Rank) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.waiting, func(t *turn) bool { return r.compare(t.rank()) < 0 })
}

// stopped reports whether the budget lets no content pass.
func (s *scheduler) stopped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.budget.Limited && s.budget.Rate <= 0
}

// stops returns the error with which the budget refuses content of a rank, or nil.
func (s *scheduler) stops(r Rank) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.budget.Stop.Reason == "" || !s.budgets(&turn{wish: wish{budgeted: true}, ranked: r}) {
		return nil
	}
	return s.budget.Stop
}

// reorder is called when a rank has risen. A source that keeps a request waiting must learn the new priority.
func (s *scheduler) reorder() {
	s.change(func() {
		for t := range s.loose {
			t.recallIfOutdated()
		}
	})
}

func (s *scheduler) isLong() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pacer.isLong()
}

// horizon returns the pacer's horizon for the highest recent rate.
func (s *scheduler) horizon() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pacer.horizon(s.pacer.best)
}

// lookedUp records how long the source has waited for its registry before its first answer.
func (t *turn) lookedUp(took time.Duration) {
	if t.paced {
		t.s.change(func() { t.s.pacer.lookedUp(took) })
	}
}

// got records a message of n bytes.
func (t *turn) got(n int64) {
	t.s.change(func() {
		t.flows = true
		t.s.charge(t, time.Now(), max(n-t.paid, 0))
		t.paid = max(t.paid-n, 0)
		if t.paced {
			t.s.pacer.got(&t.lease, n)
		}
	})
}

// expire takes a turn that lasts too long out of the pacer, so that one request without an answer holds up no other.
func (t *turn) expire() {
	t.s.change(func() {
		if t.s.pacer.expire(&t.lease) {
			t.loosen()
		}
	})
}

// pause notes that the source waits for the content itself. The request goes on, and is charged when its bytes come.
func (t *turn) pause() {
	t.s.change(func() {
		if t.paced {
			t.s.pacer.answered(&t.lease, firstWaiting)
		}
		t.giveBack()
		t.loosen()
	})
}

func (t *turn) loosen() {
	if t.s.loose == nil {
		t.s.loose = map[*turn]bool{}
	}
	if t.recall != nil {
		t.s.loose[t] = true
		t.flows = false
		t.recallIfOutdated() // it may have become so while its content flowed
	}
}

// recallIfOutdated recalls a request that nobody wants, or whose priority has risen, if its source keeps it waiting.
// Otherwise the content that is under way would be lost. A source says soon when it waits again.
func (t *turn) recallIfOutdated() {
	if !t.s.loose[t] || t.flows {
		return
	}
	now := t.rank()
	noLongerLast := t.ranked.Left >= LastInClass && now.compare(t.ranked) < 0
	if t.unused || now.class() > t.ranked.class() || noLongerLast {
		t.recall()
	}
}

// abandon recalls a request as soon as its content is not under way.
func (t *turn) abandon() {
	t.s.change(func() {
		t.unused = true
		t.recallIfOutdated()
	})
}

// end ends the turn. Bytes that have not arrived are not charged.
func (t *turn) end() {
	t.s.change(func() {
		t.giveBack()
		t.s.waiting = without(t.s.waiting, t)
		delete(t.s.loose, t)
	})
}

func (t *turn) giveBack() {
	t.s.charge(t, time.Now(), -t.paid)
	t.paid = 0
	t.s.pacer.release(&t.lease)
	if t.overdue != nil {
		t.overdue.Stop()
	}
}
