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
	notCompared = sentence.New("master-not-compared", "the site has no contact with a leader of its group; run fanoutctl doctor --here")
	returning   = sentence.New("master-returning", "the registry was away, and is being compared with the catalog")
)

// balancerReadiness has the answer to /readyz?for=balancer: whether a load balancer should send clients to this registry
// rather than to that of another member. DESIGN.md has the model.
type balancerReadiness struct {
	asked wait.Notifier // set by each health check

	mu       sync.Mutex
	askedAt  time.Time
	servedAt time.Time // of the last health check that succeeded, or of the first one
	absences int       // counts the events after which the registry may lack images
	last     comparison
}

// comparison is the result of comparing this site with the other members.
type comparison struct {
	began    time.Time
	absences int                // before it began
	behind   *sentence.Sentence // why the site has not caught up; nil: it has
	damage   damageVerdict
	offered  bool // clients should use it, because it has caught up, or no member is better
}

func newBalancerReadiness() *balancerReadiness { return &balancerReadiness{asked: wait.NewNotifier()} }

// noteAbsence notes that the registry may have missed or lost images.
func (b *balancerReadiness) noteAbsence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.absences++
}

// noteAsked notes a health check, and reports whether it is the first after a time without any.
func (b *balancerReadiness) noteAsked() (first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	first = time.Since(b.askedAt) >= balancerIdle
	b.askedAt = time.Now()
	if first {
		b.servedAt = b.askedAt
	}
	b.asked.Set()
	return first
}

func (b *balancerReadiness) noteServed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.servedAt = time.Now()
}

// staysRefused reports whether health checks have failed for longer than they do after a restart.
func (b *balancerReadiness) staysRefused() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.askedAt) < balancerIdle && b.askedAt.Sub(b.servedAt) >= balancerLease
}

func (b *balancerReadiness) isAsked() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Since(b.askedAt) < balancerIdle
}

// current returns the last comparison while it is valid. Otherwise the result has no time, and is not offered.
func (b *balancerReadiness) current() comparison {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case time.Since(b.last.began) >= balancerLease:
		return comparison{absences: b.absences, behind: notCompared}
	case b.last.absences != b.absences:
		return comparison{absences: b.absences, behind: returning}
	}
	return b.last
}

func (b *balancerReadiness) store(c comparison) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.last = c
}

// catchingUp reports whether the other members should not leave their clients to this one.
func (b *balancerReadiness) catchingUp() bool {
	c := b.current()
	return b.isAsked() && (c.behind != nil || c.damage.reported)
}

// reason returns why a site is not offered.
func (c comparison) reason() *sentence.Sentence { return cmp.Or(c.behind, c.damage.reason) }

// readyForBalancer answers /readyz?for=balancer.
func (a *Agent) readyForBalancer(w http.ResponseWriter, r *http.Request) {
	if a.Registry == nil {
		http.Error(w, "the site is a witness, and has no registry; check the agents of the masters instead", http.StatusServiceUnavailable)
		return
	}
	if first := a.balancer.noteAsked(); first && a.Checks.State().Err == nil {
		a.awaitComparison(r.Context())
	}
	if why := a.whyWithdrawn(); why != nil {
		http.Error(w, why.GetText(), http.StatusServiceUnavailable)
		return
	}
	a.balancer.noteServed()
	_, _ = io.WriteString(w, "OK\n")
}

// whyWithdrawn returns why clients should use another member, or nil.
func (a *Agent) whyWithdrawn() *sentence.Sentence {
	if err := a.Checks.State().Err; err != nil {
		return a.explainer.Describe(err)
	}
	if c := a.balancer.current(); !c.offered {
		return c.reason()
	}
	return nil
}

// whyNoClients is whyWithdrawn for the site's report.
func (a *Agent) whyNoClients() *sentence.Sentence {
	if !a.balancer.staysRefused() {
		return nil
	}
	return a.whyWithdrawn()
}

// awaitComparison gives the first comparison a moment, so that a single request gets a true answer.
func (a *Agent) awaitComparison(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, balancerPoll)
	defer cancel()
	for a.balancer.current().began.IsZero() {
		if !wait.Sleep(ctx, compareSoon) {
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
		case <-a.balancer.asked:
		case <-a.refused:
		case <-uploads.due():
		}
		if !a.balancer.isAsked() {
			uploads.run(ctx)
			continue
		}
		a.probeMode(ctx) // the first answer must know whether it accepts pushes
		for range uploadFailures {
			uploads.run(ctx)
		}
		var probing sync.WaitGroup
		probing.Go(func() { a.whileBalancerAsks(ctx, func() { a.probeMode(ctx) }) })
		probing.Go(func() { a.whileBalancerAsks(ctx, func() { uploads.run(ctx) }) })
		a.whileBalancerAsks(ctx, func() { a.compareOnce(ctx, missed, damaged) })
		probing.Wait()
		a.noteProbe(func(s *local.RegistryState) { s.HasReadOnlyMode = false })
	}
}

func (a *Agent) whileBalancerAsks(ctx context.Context, step func()) {
	for ctx.Err() == nil && a.balancer.isAsked() {
		step()
		wait.Sleep(ctx, balancerPoll)
	}
}

// compareOnce renews the comparison, if the leader answers and knows that this site can serve.
func (a *Agent) compareOnce(ctx context.Context, missed *missedImages, damaged *damagedLayers) {
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	began := time.Now()
	members := a.membersAtLeader(ctx)
	own := slices.IndexFunc(members, func(m *adminv1.TreeMember) bool { return m.GetSite() == a.Config.Site })
	if own < 0 || !canServe(members[own]) {
		return
	}
	last := a.balancer.current()
	readOnly := members[own].GetReadOnly() || !a.Checks.State().ReadOnlySince.IsZero()
	if last.began.IsZero() || readOnly { // commands may have skipped this site until now
		missed.reset()
	}
	next := comparison{began: began, absences: last.absences}
	if readOnly {
		next.behind = a.whyNoPushes()
	} else if last.behind != nil {
		next.behind = missed.check(ctx)
	}
	if next.behind == nil {
		missed.completeAt = a.env.Now()
	}
	mayWithdraw := !last.offered || members[own].GetCatchingUp()
	next.damage = damaged.judge(ctx, members, next.behind == nil, mayWithdraw)
	if next.behind == nil {
		next.offered = !next.damage.withdraws
	} else {
		next.offered = !a.hasBetterMember(members, last.offered)
	}
	a.balancer.store(next)
	switch {
	case next.offered && !last.offered:
		a.Logger.Info("the registry is offered to the load balancer")
	case last.offered && !next.offered:
		a.Logger.Info("the registry is withdrawn from the load balancer", "reason", next.reason().GetText())
	}
}

// hasBetterMember reports whether this site, which has not caught up, should leave its clients to another member. If none
// has caught up, the furthest one is offered. It stays so, because each change breaks uploads.
func (a *Agent) hasBetterMember(members []*adminv1.TreeMember, offered bool) bool {
	isBetter := func(m *adminv1.TreeMember) bool { return m.GetSite() != a.Config.Site && isWell(m) }
	if slices.ContainsFunc(members, isBetter) {
		return true
	}
	ahead, _ := memberAhead(members, a.Config.Site)
	return !offered && (ahead != "" || slices.ContainsFunc(members, a.mayBeRestarting))
}

// isWell reports whether a member can take all clients.
func isWell(m *adminv1.TreeMember) bool { return canServe(m) && !m.GetCatchingUp() && !m.GetReadOnly() }

// mayBeRestarting reports whether the agent of a member has fallen silent just now. Its registry may still serve.
func (a *Agent) mayBeRestarting(m *adminv1.TreeMember) bool {
	if m.GetRegistryType() == "none" {
		return false
	}
	justLost := states.OfSite(m) == states.Unreachable && a.env.Since(m.GetLastContact().AsTime()) < rejoinTime
	return justLost || states.OfSite(m) == states.SiteUnknown
}
