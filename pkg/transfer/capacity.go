package transfer

import (
	"cmp"
	"time"

	"golang.org/x/time/rate"
)

// The capacity of a link is the rate that it carries without any limit. A site needs it to decide whether a
// delta is worth the effort. It is measured during the download of a blob, since small requests show little
// about it.
//
// The pacer limits the bytes that are requested but have not arrived yet. It estimates a rate, too, but that rate
// can't serve as the capacity: one slow answer lowers it, and it stays too low if only deltas follow.
//
// Each download has a sample, which measure updates with every message. A sample is "steady" once it has run
// for a while and its rate no longer grows. It is "ample" once it has many bytes. A short sample can only raise
// the capacity, and a long or ample one can also lower it.

const (
	// A sample can be steady only after both minSampleTime and sampleTrips round trips have passed. A sample of
	// ampleSampleBytes is long enough however little time it took.
	minSampleTime    = 400 * time.Millisecond
	sampleTrips      = 10
	ampleSampleBytes = 16 << 20
	// minSampleBytes is the size below which a sample is ignored.
	minSampleBytes = 16 * blockSize
	// Only a sample of longSampleTime, or of ampleSampleBytes, can show that a link has become slower.
	longSampleTime = 3 * time.Second

	// A sample that reaches limitedShare of a rate limit measures that limit and not the link, so it is
	// ignored.
	limitedShare = 0.8
	// capacityLifetime is how long a measured capacity stays valid.
	capacityLifetime = 7 * 24 * time.Hour
)

// sample is the measurement of one download. The lock of the scheduler guards it.
type sample struct {
	whole    span  // the time since the first message
	received int64 // the bytes of this download in that time
	// accepted is true if this sample has set the link's capacity. Its later values then do so, too.
	accepted bool

	// The download is also measured in short steps, to see whether its rate is still growing.
	step        span    // the current step
	recentRate  float64 // bytes per second in the last finished step
	earlierRate float64 // bytes per second in the step before that
}

// span is a period during which content arrives. It lasts from began until now.
type span struct {
	began       time.Time
	bytesBefore int64 // the value of the byte counter at began
}

// rate returns the bytes per second during the span. arrived is the current value of the byte counter.
func (s span) rate(arrived int64) float64 {
	return float64(arrived-s.bytesBefore) / max(time.Since(s.began), time.Millisecond).Seconds()
}

// measure adds a message of n bytes to the sample of a download from outside the group. It updates the link's
// capacity if the sample is good enough. isLast is true if the message completes the blob.
func (s *scheduler) measure(current *sample, n int64, isLast bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The rates count the bytes of all downloads on the link, and not only those of this download.
	spanFromNow := span{time.Now(), s.pacer.arrivedBytes}
	if current.whole.began.IsZero() {
		*current = sample{whole: spanFromNow, step: spanFromNow}
		return
	}

	current.received += n
	steadyAfter := max(minSampleTime, sampleTrips*s.pacer.roundTrip)
	// Four steps fit into steadyAfter. Start the next step when the current step is over.
	if time.Since(current.step.began) >= steadyAfter/4 {
		current.earlierRate = current.recentRate
		current.recentRate = current.step.rate(s.pacer.arrivedBytes)
		current.step = spanFromNow
	}

	took := time.Since(current.whole.began)
	perSecond := current.whole.rate(s.pacer.arrivedBytes)
	isAmple := current.received >= ampleSampleBytes
	tooSmall := took < minSampleTime || current.received < minSampleBytes
	if tooSmall && !isAmple {
		return
	}
	// The zero Rank is not urgent, so all limits apply to it.
	if limit := s.lowestLimit(Rank{}); limit != rate.Inf && perSecond >= limitedShare*float64(limit) {
		return // the sample measures only the limit
	}

	lastStepIsFaster := current.recentRate > speedUpGain*perSecond
	// The rate may still be growing, so that the average is too low. Use the recent rate then. Take the slower
	// of the last two steps, because one fast step may only be content that was buffered during a stall.
	if lastStepIsFaster {
		perSecond = max(perSecond, min(current.recentRate, current.earlierRate))
	}

	// A link carries at least the rate that was observed, so it is safe to raise the capacity. Lowering it
	// needs a long sample, because a short download is also slow while its connections speed up, and while a
	// processor at either end is busy.
	wouldRaise := int64(perSecond) > s.knownCapacity()
	isSteady := took >= steadyAfter && !lastStepIsFaster
	isLongEnough := isSteady || isAmple
	var isUsable bool
	switch {
	case isLongEnough && !s.pacer.isSpeedingUp():
		// The sample is reliable. Once it has set the capacity, its later values do so, too.
		mayLower := took >= longSampleTime || isAmple
		current.accepted = current.accepted || mayLower || wouldRaise
		isUsable = current.accepted
	case s.knownCapacity() > 0:
		// The sample is only a lower bound, so it may only raise the capacity.
		isUsable = wouldRaise
	default:
		// The link has no capacity yet. On a long link (one with a high round trip), a small blob ends before
		// the rate is steady. That rate is better than none, since a site uses no deltas on a link that it has
		// not measured.
		isUsable = isLast && s.pacer.isLong()
	}

	if isUsable {
		s.measuredRate = int64(perSecond)
		s.measuredAt = spanFromNow.began
	}
}

// knownCapacity returns the bytes per second that the link carries without limits. It returns 0 if there is no
// valid measurement. The caller holds s.mu.
func (s *scheduler) knownCapacity() int64 {
	if time.Since(s.measuredAt) >= capacityLifetime {
		return 0
	}
	return s.measuredRate
}

// Measurement returns the bytes per second that the link was last measured to carry without limits, and the
// age of that measurement. perSecond is 0 if there is no valid measurement.
func (f *Fetcher) Measurement() (perSecond int64, age time.Duration) {
	f.link.mu.Lock()
	defer f.link.mu.Unlock()
	return f.link.knownCapacity(), time.Since(f.link.measuredAt)
}

// SetMeasurement restores what Measurement has returned in an earlier process.
func (f *Fetcher) SetMeasurement(perSecond int64, age time.Duration) {
	f.link.mu.Lock()
	defer f.link.mu.Unlock()
	f.link.measuredRate = perSecond
	f.link.measuredAt = time.Now().Add(-age)
}

// linkRate implements Fetcher.LinkRate. Until a large blob has crossed the link, it uses the pacer's rate.
func (s *scheduler) linkRate() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	perSecond := cmp.Or(s.knownCapacity(), s.pacer.rate)
	if s.configuredLimit.applies() {
		return min(perSecond, int64(s.configuredLimit.Limit()))
	}
	return perSecond
}

// capacity returns the bytes per second that the link and its limits allow for content of a rank. It returns 0
// if the link has neither a measurement nor a limit.
func (s *scheduler) capacity(r Rank) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	maxRate := s.lowestLimit(r)
	if measured := s.knownCapacity(); measured > 0 {
		maxRate = min(maxRate, rate.Limit(measured))
	}
	if maxRate == rate.Inf {
		return 0
	}
	return max(int64(maxRate), 1)
}

// isLimited reports whether the configured limit or the budget applies to content of a rank.
func (s *scheduler) isLimited(r Rank) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lowestLimit(r) != rate.Inf
}

// lowestLimit returns the lowest rate limit that applies to content of a rank, or rate.Inf. The caller holds
// s.mu.
func (s *scheduler) lowestLimit(r Rank) rate.Limit {
	lowest := rate.Inf
	if s.configuredLimit.applies() {
		lowest = s.configuredLimit.Limit()
	}
	if s.budgetLimit.applies() && s.budgetAppliesToRank(r) {
		lowest = min(lowest, s.budgetLimit.Limit())
	}
	return lowest
}
