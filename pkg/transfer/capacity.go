package transfer

import (
	"cmp"
	"time"

	"golang.org/x/time/rate"
)

// The capacity of a link is measured during the download of a blob, since small requests say little about it. The
// pacer's rate is not enough: one slow answer lowers that, and after deltas alone nothing would correct it.

const (
	// A sample needs leastSample and sampleTrips round trips, or else ampleSample bytes. While its rate is still growing, it
	// is only a lower bound.
	leastSample = 400 * time.Millisecond
	sampleTrips = 10
	ampleSample = 16 << 20
	// Only a sample of longSample, or of ampleSample bytes, can show that a link has become slower.
	longSample = 3 * time.Second
	// capacityLasts is how long a measured capacity is believed.
	capacityLasts = 7 * 24 * time.Hour
)

// sample is the measurement of one download. The lock of the scheduler guards it.
type sample struct {
	whole    span  // since the first message
	brought  int64 // bytes of this download in that time
	accepted bool  // this sample has set the link's rate, so its later values do, too

	step            span    // since recent was last set
	recent, earlier float64 // bytes per second in the two steps before
}

// span is a time during which content arrives.
type span struct {
	began  time.Time
	before int64 // the bytes that had arrived at that time
}

func (s span) rate(arrived int64) float64 {
	return float64(arrived-s.before) / max(time.Since(s.began), time.Millisecond).Seconds()
}

// measure records a message of n bytes of a download from outside the group. last is true if it completes the blob.
func (s *scheduler) measure(m *sample, n int64, last bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := span{time.Now(), s.pacer.arrived}
	if m.whole.began.IsZero() {
		*m = sample{whole: now, step: now}
		return
	}
	m.brought += n
	least := max(leastSample, sampleTrips*s.pacer.trip)
	if time.Since(m.step.began) >= least/4 {
		m.earlier, m.recent, m.step = m.recent, m.step.rate(s.pacer.arrived), now
	}
	took := time.Since(m.whole.began)
	perSecond := m.whole.rate(s.pacer.arrived)
	isAmple := m.brought >= ampleSample
	tooSmall := took < leastSample || m.brought < 16*block
	if tooSmall && !isAmple {
		return
	}
	if limit := s.lowestLimit(Rank{}); limit != rate.Inf && perSecond >= 0.8*float64(limit) {
		return // it shows only the limit
	}
	lastStepIsFaster := m.recent > startGain*perSecond
	if lastStepIsFaster { // one fast step alone may be what was buffered during a stall
		perSecond = max(perSecond, min(m.recent, m.earlier))
	}

	// A link carries at least what has arrived. But a short download is also slow while its connections speed up, and while
	// a processor at either end is busy.
	raises := int64(perSecond) > s.measured()
	isSteady := took >= least && !lastStepIsFaster
	var counts bool
	switch {
	case (isSteady || isAmple) && !s.pacer.speedsUp():
		mayLower := took >= longSample || isAmple
		m.accepted = m.accepted || mayLower || raises
		counts = m.accepted
	case s.measured() > 0:
		counts = raises
	default:
		// On a long link, a small blob ends before the rate is steady. That rate is better than none, since a site uses no
		// deltas on a link that it has not measured.
		counts = last && s.pacer.isLong()
	}
	if counts {
		s.carries = int64(perSecond)
		s.carriedAt = now.began
	}
}

// measured returns the bytes per second that the link carries without limits, or 0. The caller holds the lock.
func (s *scheduler) measured() int64 {
	if time.Since(s.carriedAt) >= capacityLasts {
		return 0
	}
	return s.carries
}

// Measurement returns the bytes per second that the link was last seen to carry without limits, or 0, and how long ago.
func (f *Fetcher) Measurement() (perSecond int64, age time.Duration) {
	f.link.mu.Lock()
	defer f.link.mu.Unlock()
	return f.link.measured(), time.Since(f.link.carriedAt)
}

// SetMeasurement restores what Measurement has returned in an earlier process.
func (f *Fetcher) SetMeasurement(perSecond int64, age time.Duration) {
	f.link.mu.Lock()
	defer f.link.mu.Unlock()
	f.link.carries = perSecond
	f.link.carriedAt = time.Now().Add(-age)
}

// linkRate is Fetcher.LinkRate. Until a large blob has crossed the link, the pacer's rate is all that is known.
func (s *scheduler) linkRate() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	carries := cmp.Or(s.measured(), s.pacer.rate)
	if s.configured.applies() {
		return min(carries, int64(s.configured.Limit()))
	}
	return carries
}

// capacity returns the bytes per second that the link and its limits let pass for a rank, or 0 if that is not known.
func (s *scheduler) capacity(r Rank) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	maxRate := s.lowestLimit(r)
	if carries := s.measured(); carries > 0 {
		maxRate = min(maxRate, rate.Limit(carries))
	}
	if maxRate == rate.Inf {
		return 0
	}
	return max(int64(maxRate), 1)
}

func (s *scheduler) isLimited(r Rank) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lowestLimit(r) != rate.Inf
}

func (s *scheduler) lowestLimit(r Rank) rate.Limit {
	lowest := rate.Inf
	if s.configured.applies() {
		lowest = s.configured.Limit()
	}
	if s.allowed.applies() && s.budgets(&turn{wish: wish{budgeted: true}, ranked: r}) {
		lowest = min(lowest, s.allowed.Limit())
	}
	return lowest
}
