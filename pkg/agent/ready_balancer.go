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

const (
	// balancerLease is how long a comparison with the other members is valid. It outlasts an election, and leaves a load
	// balancer three seconds before commands skip this site as offline.
	balancerLease = status.OfflineAfter - 3*time.Second
	// balancerPoll is the time between two comparisons, and between two probes of the registry.
	balancerPoll = time.Second
	// balancerTimeout bounds one comparison or probe.
	balancerTimeout = 2 * time.Second
	// balancerIdle is how long they continue after the last health check.
	balancerIdle = 5 * time.Minute
)

var (
	reasonNotCompared = sentence.New("master-not-compared", "the site has no contact with a leader of its group; run fanoutctl doctor --here")
	reasonReturning   = sentence.New("master-returning", "the registry was away, and is being compared with the catalog")
)

// balancerReadiness has the answer to /readyz?for=balancer: whether a load balancer should send clients to this registry
// rather than to that of another member. DESIGN.md has the model.
type balancerReadiness struct {
	checkReceived wait.Notifier // set by each health check

	mu            sync.Mutex
	lastCheckAt   time.Time
	lastSuccessAt time.Time // of the last health check that succeeded, or of the first one
	absences      int       // counts the events after which the registry may lack images
	last          comparison
}

// comparison is the result of comparing this site with the other members.
type comparison struct {
	startedAt time.Time
	absences  int                // before it began
	whyBehind *sentence.Sentence // why the site has not caught up; nil: it has
	damage    damageVerdict
	isOffered bool // clients should use it, because it has caught up, or no member is better
}

func newBalancerReadiness() *balancerReadiness {
	return &balancerReadiness{checkReceived: wait.NewNotifier()}
}

// noteAbsence notes that the registry may have missed or lost images.
func (b *balancerReadiness) noteAbsence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.absences++
}

// noteCheck notes a health check, and reports whether it is the first after a time without any.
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

func (b *balancerReadiness) noteSuccess() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastSuccessAt = time.Now()
}

// hasLastingFailure reports whether health checks have failed for longer than they do after a restart.
func (b *balancerReadiness) hasLastingFailure() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.lastCheckAt) < balancerIdle && b.lastCheckAt.Sub(b.lastSuccessAt) >= balancerLease
}

func (b *balancerReadiness) isBeingChecked() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.lastCheckAt) < balancerIdle
}

// current returns the last comparison while it is valid. Otherwise the result has no time, and is not offered.
func (b *balancerReadiness) current() comparison {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case time.Since(b.last.startedAt) >= balancerLease:
		return comparison{absences: b.absences, whyBehind: reasonNotCompared}
	case b.last.absences != b.absences:
		return comparison{absences: b.absences, whyBehind: reasonReturning}
	}
	return b.last
}

func (b *balancerReadiness) store(c comparison) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.last = c
}

// isCatchingUp reports whether the other members should not leave their clients to this one.
func (b *balancerReadiness) isCatchingUp() bool {
	c := b.current()
	return b.isBeingChecked() && (c.whyBehind != nil || c.damage.reportsCatchingUp)
}

// reason returns why a site is not offered.
func (c comparison) reason() *sentence.Sentence { return cmp.Or(c.whyBehind, c.damage.reason) }

// handleBalancerCheck answers /readyz?for=balancer.
func (a *Agent) handleBalancerCheck(w http.ResponseWriter, r *http.Request) {
	if a.Registry == nil {
		http.Error(w, "the site is a witness, and has no registry; check the agents of the masters instead", http.StatusServiceUnavailable)
		return
	}
	if first := a.balancer.noteCheck(); first && a.Checks.State().Err == nil {
		a.awaitComparison(r.Context())
	}
	if why := a.whyWithdrawn(); why != nil {
		http.Error(w, why.GetText(), http.StatusServiceUnavailable)
		return
	}
	a.balancer.noteSuccess()
	_, _ = io.WriteString(w, "OK\n")
}

// whyWithdrawn returns why clients should use another member, or nil.
func (a *Agent) whyWithdrawn() *sentence.Sentence {
	if err := a.Checks.State().Err; err != nil {
		return a.explainer.Describe(err)
	}
	if c := a.balancer.current(); !c.isOffered {
		return c.reason()
	}
	return nil
}

// whyNoClients is whyWithdrawn for the site's report.
func (a *Agent) whyNoClients() *sentence.Sentence {
	if !a.balancer.hasLastingFailure() {
		return nil
	}
	return a.whyWithdrawn()
}

// awaitComparison gives the first comparison a moment, so that a single request gets a true answer.
func (a *Agent) awaitComparison(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, balancerPoll)
	defer cancel()
	for a.balancer.current().startedAt.IsZero() {
		if !wait.Sleep(ctx, fastCompareInterval) {
			return
		}
	}
}

// compareForBalancer keeps the answer for a load balancer up to date while one asks, until ctx ends. Without one it still
// tests uploads, so that commands and waves can skip a registry that stores nothing.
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
		if !a.balancer.isBeingChecked() {
			uploads.run(ctx)
			continue
		}
		a.probeReadOnlyMode(ctx) // the first answer must know whether it accepts pushes
		for range requiredUploadFailures {
			uploads.run(ctx)
		}
		var probing sync.WaitGroup
		probing.Go(func() { a.repeatWhileChecked(ctx, func() { a.probeReadOnlyMode(ctx) }) })
		probing.Go(func() { a.repeatWhileChecked(ctx, func() { uploads.run(ctx) }) })
		a.repeatWhileChecked(ctx, func() { a.compareOnce(ctx, missed, damaged) })
		probing.Wait()
		a.noteProbe(func(s *local.RegistryState) { s.HasReadOnlyMode = false })
	}
}

func (a *Agent) repeatWhileChecked(ctx context.Context, step func()) {
	for ctx.Err() == nil && a.balancer.isBeingChecked() {
		step()
		wait.Sleep(ctx, balancerPoll)
	}
}

// compareOnce renews the comparison, if the leader answers and knows that this site can serve.
func (a *Agent) compareOnce(ctx context.Context, missed *missedImages, damaged *damagedLayers) {
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	startedAt := time.Now()
	members := a.membersAtLeader(ctx)
	ownIndex := slices.IndexFunc(members, func(m *adminv1.TreeMember) bool { return m.GetSite() == a.Config.Site })
	if ownIndex < 0 || !canServe(members[ownIndex]) {
		return
	}
	last := a.balancer.current()
	readOnly := members[ownIndex].GetReadOnly() || !a.Checks.State().ReadOnlySince.IsZero()
	if last.startedAt.IsZero() || readOnly { // commands may have skipped this site until now
		missed.reset()
	}
	next := comparison{startedAt: startedAt, absences: last.absences}
	if readOnly {
		next.whyBehind = a.whyNoPushes()
	} else if last.whyBehind != nil {
		next.whyBehind = missed.check(ctx)
	}
	if next.whyBehind == nil {
		missed.completeAt = a.env.Now()
	}
	mayWithdraw := !last.isOffered || members[ownIndex].GetCatchingUp()
	next.damage = damaged.evaluate(ctx, members, next.whyBehind == nil, mayWithdraw)
	if next.whyBehind == nil {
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

// hasBetterMember reports whether this site, which has not caught up, should leave its clients to another member. If none
// has caught up, the furthest one is offered. It stays so, because each change breaks uploads.
func (a *Agent) hasBetterMember(members []*adminv1.TreeMember, isOffered bool) bool {
	isBetter := func(m *adminv1.TreeMember) bool { return m.GetSite() != a.Config.Site && canTakeAllClients(m) }
	if slices.ContainsFunc(members, isBetter) {
		return true
	}
	ahead, _ := memberAhead(members, a.Config.Site)
	return !isOffered && (ahead != "" || slices.ContainsFunc(members, a.mayBeRestarting))
}

// canTakeAllClients reports whether a member can take all clients.
func canTakeAllClients(m *adminv1.TreeMember) bool {
	return canServe(m) && !m.GetCatchingUp() && !m.GetReadOnly()
}

// mayBeRestarting reports whether the agent of a member has fallen silent just now. Its registry may still serve.
func (a *Agent) mayBeRestarting(m *adminv1.TreeMember) bool {
	if m.GetRegistryType() == "none" {
		return false
	}
	justLost := states.OfSite(m) == states.Unreachable && a.env.Since(m.GetLastContact().AsTime()) < rejoinTime
	return justLost || states.OfSite(m) == states.SiteUnknown
}
