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
// Each download has a sample, which measure updates with every message. A link carries at least the rate that
// was observed, so it is safe to raise the capacity. Lowering it needs a long sample, because a short download
// is also slow while its connections speed up, and while a processor at either end is busy.

const (
	// The rate of a sample counts as steady only after both minSampleTime and sampleTrips round trips have
	// passed. That time is divided into stepsUntilSteady steps.
	minSampleTime    = 400 * time.Millisecond
	sampleTrips      = 10
	stepsUntilSteady = 4
	// A sample of ampleSampleBytes counts as steady and long, however little time it took.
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
	// accepted is true once a reliable estimate of this sample has set the link's capacity. Its later reliable
	// estimates then do so too, even if they are lower.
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

// isAmple reports whether the sample has so many bytes that its duration does not matter.
func (sm *sample) isAmple() bool { return sm.received >= ampleSampleBytes }

// isTooSmall reports whether the sample shows nothing yet. took is its duration.
func (sm *sample) isTooSmall(took time.Duration) bool {
	if sm.isAmple() {
		return false
	}
	return took < minSampleTime || sm.received < minSampleBytes
}

// startStep ends the current step, and starts the next one.
func (sm *sample) startStep(next span) {
	sm.earlierRate = sm.recentRate
	sm.recentRate = sm.step.rate(next.bytesBefore)
	sm.step = next
}

// capacityEstimate is what a sample shows about the capacity of the link.
type capacityEstimate struct {
	perSecond int64
	isSteady  bool // the rate has had time to settle, and no longer grows
	mayLower  bool // the sample is long enough to show that the link has become slower
}

// estimate evaluates the sample, which has lasted for took and has the rate average.
func (sm *sample) estimate(average float64, took, steadyAfter time.Duration) capacityEstimate {
	perSecond := average
	isGrowing := sm.recentRate > speedUpGain*average
	if isGrowing {
		// The average is too low, so use the recent rate. Take the slower of the last two steps, because one
		// fast step may only be content that was buffered during a stall.
		perSecond = max(average, min(sm.recentRate, sm.earlierRate))
	}

	return capacityEstimate{
		perSecond: int64(perSecond),
		isSteady:  sm.isAmple() || (took >= steadyAfter && !isGrowing),
		mayLower:  sm.isAmple() || took >= longSampleTime,
	}
}

// measure adds a message of n bytes to the sample of a download from outside the group. It updates the link's
// capacity if the sample is good enough. isLast is true if the message completes the blob.
func (s *scheduler) measure(current *sample, n int64, isLast bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The rates count the bytes of all downloads on the link, and not only those of this download.
	fromNow := span{began: time.Now(), bytesBefore: s.pacer.arrivedBytes}
	isFirstMessage := current.whole.began.IsZero()
	if isFirstMessage {
		*current = sample{whole: fromNow, step: fromNow}
		return
	}

	current.received += n
	steadyAfter := max(minSampleTime, sampleTrips*s.pacer.roundTrip)
	if time.Since(current.step.began) >= steadyAfter/stepsUntilSteady {
		current.startStep(fromNow)
	}

	took := time.Since(current.whole.began)
	average := current.whole.rate(s.pacer.arrivedBytes)
	if current.isTooSmall(took) || s.isNearLimit(average) {
		return
	}

	estimate := current.estimate(average, took, steadyAfter)
	if s.acceptEstimate(current, estimate, isLast) {
		s.measuredRate = estimate.perSecond
		s.measuredAt = fromNow.began
	}
}

// isNearLimit reports whether a rate is so close to a rate limit that it measures the limit, and not the link.
// The caller holds s.mu.
func (s *scheduler) isNearLimit(perSecond float64) bool {
	limit := s.lowestLimit(Rank{}) // the zero Rank is not urgent, so all limits apply to it
	return limit != rate.Inf && perSecond >= limitedShare*float64(limit)
}

// acceptEstimate decides whether the estimate of a sample becomes the link's capacity, and may set the sample's
// field accepted. The caller holds s.mu.
func (s *scheduler) acceptEstimate(current *sample, estimate capacityEstimate, isLast bool) bool {
	known := s.knownCapacity()
	wouldRaise := estimate.perSecond > known

	isReliable := estimate.isSteady && !s.pacer.isSpeedingUp()
	if isReliable {
		if wouldRaise || estimate.mayLower {
			current.accepted = true
		}
		return current.accepted
	}

	// The estimate is only a lower bound, so it may only raise a known capacity.
	if known > 0 {
		return wouldRaise
	}

	// The link has no capacity yet. On a long link (one with a high round trip), a small blob ends before the
	// rate is steady. That rate is better than none, since a site uses no deltas on a link that it has not
	// measured.
	return isLast && s.pacer.isLong()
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
