package agent

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
)

// Headquarters can have several registries, the masters, behind a load balancer. The load balancer checks
// /readyz?for=balancer at the agent of each master. A master is "offered" if that check succeeds, so that it
// gets clients, and "withdrawn" otherwise.
//
// While health checks arrive, the agent regularly compares its site with the other members of the group. A
// site that was away is "catching up" until it has all images that were published meanwhile. The answer is:
//
//	the registry is down                   withdrawn
//	there is no valid comparison           withdrawn
//	it is catching up, or refuses pushes   offered only if no other member is better
//	it has a damaged layer                 offered unless another master can take all clients
//	otherwise                              offered
//
// See "Which master gets clients" in DESIGN.md.

const (
	// balancerLease is how long a comparison with the other members is valid. It is longer than an election.
	// It ends three seconds before commands skip this site as offline, which gives the load balancer time to
	// react.
	balancerLease = status.OfflineAfter - 3*time.Second
	// balancerPoll is the time between two comparisons, and between two probes of the registry.
	balancerPoll = time.Second
	// balancerTimeout is the timeout of one comparison or probe.
	balancerTimeout = 2 * time.Second
	// balancerIdle is how long the comparisons and probes continue after the last health check.
	balancerIdle = 5 * time.Minute
)

// These are two of the reasons why a site is withdrawn.
var (
	reasonNotCompared = sentence.New("master-not-compared",
		"the site has no contact with a leader of its group; run fanoutctl doctor --here")
	reasonReturning = sentence.New("master-returning",
		"the registry was away, and is being compared with the catalog")
)

// balancerReadiness holds the state behind /readyz?for=balancer: whether a load balancer should send clients
// to this registry rather than to the registry of another member.
type balancerReadiness struct {
	checkReceived wait.Notifier // set by each health check

	mu sync.Mutex
	// lastCheckAt is the time of the last health check.
	lastCheckAt time.Time
	// lastSuccessAt is the time of the last successful health check. Until a check succeeds, it is the time of
	// the first check.
	lastSuccessAt time.Time
	// absences counts the events after which the registry may lack images, such as outages.
	absences int
	// lastComparison is the latest comparison. It may no longer be valid, so read it through current.
	lastComparison comparison
}

// comparison is the result of comparing this site with the other members.
type comparison struct {
	// startedAt is when the comparison started. It is valid for balancerLease from then.
	startedAt time.Time
	// absences is the value of balancerReadiness.absences before the comparison. A later absence invalidates it.
	absences int
	// whyBehind explains that the site has not caught up, or that it accepts no pushes. It is nil if the site
	// has caught up and accepts pushes.
	whyBehind *sentence.Sentence
	// damage describes the effect of a damaged layer in the registry.
	damage damageVerdict
	// isOffered is true if clients should use this site. A site that has caught up is offered unless damage
	// makes it withdraw. A site that is behind is offered only if no other member is better.
	isOffered bool
}

func newBalancerReadiness() *balancerReadiness {
	return &balancerReadiness{checkReceived: wait.NewNotifier()}
}

// noteAbsence records that the registry may have missed or lost images. This invalidates the last comparison.
func (b *balancerReadiness) noteAbsence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.absences++
}

// noteCheck records a health check. It reports whether this is the first check, or the first after a pause of
// at least balancerIdle.
func (b *balancerReadiness) noteCheck() (isFirst bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	isFirst = time.Since(b.lastCheckAt) >= balancerIdle
	b.lastCheckAt = time.Now()
	if isFirst {
		b.lastSuccessAt = b.lastCheckAt
	}
	b.checkReceived.Set()
	return isFirst
}

// noteSuccess records that a health check has succeeded.
func (b *balancerReadiness) noteSuccess() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastSuccessAt = time.Now()
}

// hasLastingFailure reports whether health checks arrive, and have been failing for longer than is normal
// after a restart.
func (b *balancerReadiness) hasLastingFailure() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.lastCheckAt) < balancerIdle && b.lastCheckAt.Sub(b.lastSuccessAt) >= balancerLease
}

// isBeingChecked reports whether a load balancer has sent a health check recently.
func (b *balancerReadiness) isBeingChecked() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.lastCheckAt) < balancerIdle
}

// current returns the last comparison if it is still valid. Otherwise it returns a comparison whose startedAt
// is zero, and in which the site is behind and not offered.
func (b *balancerReadiness) current() comparison {
	b.mu.Lock()
	defer b.mu.Unlock()

	switch {
	case time.Since(b.lastComparison.startedAt) >= balancerLease:
		return comparison{absences: b.absences, whyBehind: reasonNotCompared}
	case b.lastComparison.absences != b.absences:
		return comparison{absences: b.absences, whyBehind: reasonReturning}
	}
	return b.lastComparison
}

func (b *balancerReadiness) store(c comparison) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastComparison = c
}

// isCatchingUp reports whether the site should report itself as catching up. The other members then do not
// leave their clients to it.
func (b *balancerReadiness) isCatchingUp() bool {
	c := b.current()
	isBehindOrDamaged := c.whyBehind != nil || c.damage.reportsCatchingUp
	return b.isBeingChecked() && isBehindOrDamaged
}

// isValid reports whether c is a real comparison. It is false for the placeholder that balancerReadiness.current
// returns when the last comparison is no longer valid.
func (c comparison) isValid() bool { return !c.startedAt.IsZero() }

// reason returns why the site is not offered.
func (c comparison) reason() *sentence.Sentence { return cmp.Or(c.whyBehind, c.damage.reason) }

// handleBalancerCheck answers /readyz?for=balancer.
func (a *Agent) handleBalancerCheck(w http.ResponseWriter, r *http.Request) {
	if a.Registry == nil {
		http.Error(w, "the site is a witness, and has no registry; check the agents of the masters instead",
			http.StatusServiceUnavailable)
		return
	}

	isFirst := a.balancer.noteCheck()
	if isFirst && a.Checks.State().Err == nil {
		a.awaitComparison(r.Context())
	}

	if why := a.whyWithdrawn(); why != nil {
		http.Error(w, why.GetText(), http.StatusServiceUnavailable)
		return
	}

	a.balancer.noteSuccess()
	_, _ = io.WriteString(w, "OK\n")
}

// whyWithdrawn returns why clients should use another member. It returns nil if this site is offered.
func (a *Agent) whyWithdrawn() *sentence.Sentence {
	if err := a.Checks.State().Err; err != nil {
		return a.explainer.Describe(err)
	}
	if c := a.balancer.current(); !c.isOffered {
		return c.reason()
	}
	return nil
}

// whyNoClients returns why the load balancer sends no clients to this site, for the site's report. Unlike
// whyWithdrawn, it returns nil until the health checks have been failing for some time.
func (a *Agent) whyNoClients() *sentence.Sentence {
	if !a.balancer.hasLastingFailure() {
		return nil
	}
	return a.whyWithdrawn()
}

// awaitComparison waits briefly for the first comparison, so that even a single health check gets a correct
// answer.
func (a *Agent) awaitComparison(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, balancerPoll)
	defer cancel()
	for !a.balancer.current().isValid() {
		if !wait.Sleep(ctx, fastCompareInterval) {
			return
		}
	}
}

// compareForBalancer keeps the answer to /readyz?for=balancer up to date while a load balancer sends health
// checks. Without a load balancer it still runs test uploads, so that commands and rollouts can skip a
// registry that can store nothing. It runs until ctx ends.
func (a *Agent) compareForBalancer(ctx context.Context) {
	uploads := &uploadProbe{agent: a}
	missed := &missedImages{agent: a, completeAt: a.env.Now()}
	damaged := &damagedLayers{agent: a}

	for {
		select {
		case <-ctx.Done():
			return
		case <-a.balancer.checkReceived:
		case <-a.deliveryRefused:
		case <-uploads.due():
		}

		if a.balancer.isBeingChecked() {
			a.compareWhileChecked(ctx, uploads, missed, damaged)
		} else {
			uploads.run(ctx)
		}
	}
}

// compareWhileChecked probes the registry and compares this site with the other members, until the health
// checks stop or ctx ends.
func (a *Agent) compareWhileChecked(ctx context.Context, uploads *uploadProbe, missed *missedImages, damaged *damagedLayers) {
	// The first answer must already take into account whether the registry accepts pushes.
	a.probeReadOnlyMode(ctx)
	// Run the test upload several times, because the registry counts as read-only only after several failures
	// in a row. After a success, the further calls do nothing.
	for range requiredUploadFailures {
		uploads.run(ctx)
	}

	var probing sync.WaitGroup
	probing.Go(func() { a.repeatWhileChecked(ctx, a.probeReadOnlyMode) })
	probing.Go(func() { a.repeatWhileChecked(ctx, uploads.run) })
	a.repeatWhileChecked(ctx, func(ctx context.Context) { a.compareOnce(ctx, missed, damaged) })
	probing.Wait()

	// The probes have ended, so forget the read-only mode. Nothing would update it any more.
	a.noteProbe(func(s *local.RegistryState) { s.HasReadOnlyMode = false })
}

// repeatWhileChecked calls step repeatedly until the health checks stop or ctx ends.
func (a *Agent) repeatWhileChecked(ctx context.Context, step func(context.Context)) {
	for ctx.Err() == nil && a.balancer.isBeingChecked() {
		step(ctx)
		wait.Sleep(ctx, balancerPoll)
	}
}

// compareOnce compares this site with the other members and stores the result, which is then valid for
// balancerLease. It stores nothing unless the leader answers and lists this site as able to serve.
func (a *Agent) compareOnce(ctx context.Context, missed *missedImages, damaged *damagedLayers) {
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()

	startedAt := time.Now()
	members := a.membersAtLeader(ctx)
	ownIndex := slices.IndexFunc(members, func(m *adminv1.TreeMember) bool { return m.GetSite() == a.Config.Site })
	if ownIndex < 0 || !canServe(members[ownIndex]) {
		return
	}
	self := members[ownIndex]

	last := a.balancer.current()
	next := comparison{startedAt: startedAt, absences: last.absences}
	next.whyBehind = a.checkCatchUp(ctx, self, last, missed)
	hasCaughtUp := next.whyBehind == nil
	if hasCaughtUp {
		missed.completeAt = a.env.Now()
	}

	// A damaged site that gets clients withdraws only after the leader lists it as catching up. Otherwise two
	// damaged masters could leave their clients to each other.
	mayWithdraw := !last.isOffered || self.GetCatchingUp()
	next.damage = damaged.evaluate(ctx, members, hasCaughtUp, mayWithdraw)

	if hasCaughtUp {
		next.isOffered = !next.damage.mustWithdraw
	} else {
		next.isOffered = !a.hasBetterMember(members, last.isOffered)
	}
	a.balancer.store(next)

	switch {
	case next.isOffered && !last.isOffered:
		a.Logger.Info("the registry is offered to the load balancer")
	case last.isOffered && !next.isOffered:
		a.Logger.Info("the registry is withdrawn from the load balancer", "reason", next.reason().GetText())
	}
}

// checkCatchUp returns why this site is behind, or nil if it has caught up and accepts pushes. self is this
// site as the leader lists it, and last is the previous comparison.
//
// Commands may skip a site that is read-only, or that has no valid comparison. Such a site must catch up with
// all that is published so far, so checkCatchUp then resets missed.
func (a *Agent) checkCatchUp(
	ctx context.Context, self *adminv1.TreeMember, last comparison, missed *missedImages,
) (whyBehind *sentence.Sentence) {
	isReadOnly := self.GetReadOnly() || !a.Checks.State().ReadOnlySince.IsZero()
	switch {
	case isReadOnly:
		missed.reset()
		return a.whyNoPushes()
	case !last.isValid():
		missed.reset()
		return missed.whyBehind(ctx)
	case last.whyBehind != nil:
		return missed.whyBehind(ctx)
	}

	// The site had caught up, and has not been away since.
	return nil
}

// hasBetterMember reports whether this site, which has not caught up, should leave its clients to another
// member. isOffered is true if this site gets clients now. The first case that applies decides:
//   - Another member can take all clients: true.
//   - This site is already offered: false, because each switch to another member breaks running uploads.
//   - Otherwise: true if another member is further ahead, or may only be restarting.
func (a *Agent) hasBetterMember(members []*adminv1.TreeMember, isOffered bool) bool {
	isBetter := func(m *adminv1.TreeMember) bool { return m.GetSite() != a.Config.Site && canTakeAllClients(m) }
	if slices.ContainsFunc(members, isBetter) {
		return true
	}

	if isOffered {
		return false
	}
	ahead, _ := memberAhead(members, a.Config.Site)
	return ahead != "" || slices.ContainsFunc(members, a.mayBeRestarting)
}

// canTakeAllClients reports whether a member can serve, has caught up, and accepts pushes.
func canTakeAllClients(m *adminv1.TreeMember) bool {
	return canServe(m) && !m.GetCatchingUp() && !m.GetReadOnly()
}

// mayBeRestarting reports whether the contact with a member's agent was lost only recently, or its state is
// unknown. The registry of such a member may still be serving.
func (a *Agent) mayBeRestarting(m *adminv1.TreeMember) bool {
	if m.GetRegistryType() == "none" {
		// The member is a witness.
		return false
	}
	justLost := states.OfSite(m) == states.Unreachable && a.env.Since(m.GetLastContact().AsTime()) < rejoinTime
	return justLost || states.OfSite(m) == states.SiteUnknown
}
