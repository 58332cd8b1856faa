package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/words"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/tree"
)

// reportHealth reports the state of this site to the group whenever it changes, until ctx ends.
func (a *Agent) reportHealth(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	state, since := "", timestamppb.Now()
	for {
		began := time.Now()
		// These come before the refs that they are about.
		starting, comparing, received := a.starting(), a.sweeper.Comparing(), a.refs.Covers()
		pending, revision := a.refs.Report()
		health := a.health(pending, revision, starting)
		if health.Received = received; received != nil && health.GetState() == "synced" {
			health.State, health.Reason = "behind", "the group subscribes to more repositories, and has not "+
				"received all their records yet"
		}
		if comparing && health.GetState() == "synced" {
			health.State, health.Reason = "syncing", "the registry is being compared with the catalog"
		}
		if health.GetState() != state {
			state, since = health.GetState(), timestamppb.Now()
		}
		health.StateSince = since
		a.addBlobs(pending)
		a.Node.Report(health, pending)
		next := time.Now().Add(max(reportEvery, 4*time.Since(began))) // very many refs take time
		select {
		case <-ctx.Done():
			return
		case <-a.report:
		case <-tick.C:
		}
		if early := time.Until(next); early > 0 && !work.Sleep(ctx, early) {
			return
		}
	}
}

// addBlobs adds to each delivery the blob that it waits for. The refs are cloned, since others read them.
func (a *Agent) addBlobs(pending map[string]*treev1.PendingRef) {
	for _, f := range a.sites.Fetcher.Active() {
		id := f.Request.Repository + ":" + f.Request.Tag
		p := pending[id]
		if p == nil || p.GetBlob() != nil || p.GetState() != "delivering" && p.GetState() != "waiting" {
			continue
		}
		p = proto.CloneOf(p)
		p.Blob = source.BlobProgress(f)
		pending[id] = p
	}
}

// starting reports whether this site has not yet processed what it knew before it was started. It never becomes true
// again.
func (a *Agent) starting() bool {
	if a.started.Load() {
		return false
	}
	if !a.member.Replayed() {
		return true
	}
	snap := a.Node.Catalog() // after the log was read
	if snap.Resyncing() == "" && a.refs.Reached() < snap.Position().GetRevision() {
		return true
	}
	a.started.Store(true)
	return false
}

// health returns the report of this site.
func (a *Agent) health(pending map[string]*treev1.PendingRef, revision uint64, starting bool) *treev1.SiteHealth {
	state := a.Checks.State()
	h := &treev1.SiteHealth{
		Site: a.Config.Site, Group: a.Config.Group, Registry: a.explainer.Address, RegistryType: a.Config.Registry.Type,
		RegistryOk: a.Registry != nil && state.Err == nil, Revision: revision, Rate: a.sites.Fetcher.Rate(),
		FabricAddress: a.Config.Fabric.Advertise, Version: a.Version, Incarnation: a.Store.Incarnation(),
		Starting: starting, RegistryOpen: a.Config.OpenRegistry(), RegistryOpenSince: words.Timestamp(a.RegistryOpenSince),
		ExistingImages: uint64(a.history.Existing.Images.Load()), ExistingSince: words.Timestamp(a.history.Existing.Since()),
		Platforms: strings.Fields(a.desired.Platforms.String()),
		Compared:  words.Timestamp(a.publisher.PolledAt()), Shadow: a.desired.Shadow(),
	}
	if len(a.sites.Fetcher.Active()) == 0 {
		h.Rate = 0 // the rate is a mean of the last seconds
	}
	if state.Err != nil {
		h.RegistryFailingSince = words.Timestamp(state.Since)
	}
	a.putResources(h)
	a.publisher.ReportWebhooks(h)
	a.addNames(h)
	h.Faults = a.faultTexts()
	for _, p := range pending {
		h.BytesLeft += p.GetBytesLeft()
		if tree.Unpublished(p) {
			h.Unpublished++
		}
		switch {
		case p.GetState() != "accepted":
		case p.GetDigest() == "":
			h.AcceptedMissing++
		default:
			h.AcceptedChanged++
		}
	}
	if !a.setSiteProblem(h, state.Err) && !a.setPendingProblem(h, pending, state.SweepErr, state.NextSweep) {
		a.setProgress(h, pending)
	}
	return h
}

// addNames adds registry.names to a report.
func (a *Agent) addNames(h *treev1.SiteHealth) {
	for _, r := range a.Config.Registry.Names.List() {
		h.RegistryNames = append(h.RegistryNames, &treev1.RegistryName{Match: r.Match, As: r.As})
	}
}

// setSiteProblem sets the state if something is wrong with the site as a whole.
func (a *Agent) setSiteProblem(h *treev1.SiteHealth, regErr error) bool {
	diskErr := a.Node.DiskTrouble()
	h.State = "degraded"
	switch {
	case a.Node.Removed():
		h.Reason = a.member.RemovedReason()
	case a.Node.Estranged() != "":
		h.Reason = a.Node.Estranged()
	case a.Registry == nil && diskErr == nil:
		h.State = "witness"
	case regErr != nil:
		h.Trouble = a.explainer.ExplainWithError(regErr)
		h.Reason = h.GetTrouble().GetSummary()
		if e := new(registry.Error); errors.As(regErr, &e) && !e.NextLogin.IsZero() {
			h.Reason += "; next try at " + clock(e.NextLogin)
		} else {
			h.Reason += "; asked again every second"
		}
	case diskErr != nil:
		h.Trouble = a.explainer.ExplainWithError(diskErr)
		h.Reason = "raft log: " + a.explainer.Summarize(diskErr) + "; written again every second"
	case !h.GetStarting() && setup.DifferentSetting(a.Config, a.desired) != "":
		h.Reason = "the configuration differs from the group's settings in " + setup.DifferentSetting(a.Config, a.desired) +
			"; set it to the same at all members, and restart them"
	default:
		return false
	}
	return true
}

// setPendingProblem sets the state if refs fail, or if something waits for a decision.
func (a *Agent) setPendingProblem(
	h *treev1.SiteHealth, pending map[string]*treev1.PendingRef, sweepErr error, nextSweep time.Time,
) bool {
	failed := selectRefs(pending, isFailed)
	refused := selectRefs(pending, func(p *treev1.PendingRef) bool {
		return p.GetState() == refs.Unpublished && p.GetAttempts() > 0
	})
	h.State = "degraded"
	switch {
	case failed.n > 0:
		h.Reason, h.Trouble = describeFailure(failed,
			pending[failed.first]), causes.PendingProblem(pending[failed.first])
	case refused.n > 0:
		h.Reason, h.Trouble = publish.DescribeUnpublished(refused.first, pending[refused.first],
			refused.n), causes.PendingProblem(pending[refused.first])
	case sweepErr != nil:
		h.Reason = "sweep: " + a.explainer.Summarize(sweepErr) + "; next attempt at " + clock(nextSweep)
		h.Trouble = a.explainer.ExplainWithError(sweepErr)
	case h.GetStarting(): // the catalog may be out of date
		return false
	case a.publisher.HeldDeletions() > 0:
		h.Reason = fmt.Sprintf("deletions here that wait for approval: %d; see 'fanoutctl deletions list'",
			a.publisher.HeldDeletions())
	case a.lostPushes() > 0:
		h.State, h.Reason = "conflict", describeLost(a.lostPushes())
	default:
		return false
	}
	return true
}

// setProgress sets the state if nothing is wrong.
func (a *Agent) setProgress(h *treev1.SiteHealth, pending map[string]*treev1.PendingRef) {
	publishing := selectRefs(pending,
		func(p *treev1.PendingRef) bool { return p.GetState() == refs.Unpublished })
	drifted := selectRefs(pending, func(p *treev1.PendingRef) bool { return p.GetState() == "drifted" })
	todo := selectRefs(pending, func(p *treev1.PendingRef) bool {
		return !slices.Contains([]string{refs.Unpublished, "drifted", "accepted", "held"}, p.GetState())
	})
	head := a.Node.Roster().Head
	switch {
	case h.GetStarting():
		h.State, h.Reason = "unknown", "the agent has just started, and reads the log of its group"
	case todo.n > 0:
		h.State, h.Reason = "syncing", fmt.Sprintf("refs to deliver: %d", todo.n)
	case publishing.n > 0:
		h.State, h.Reason = "syncing", publish.DescribeUnpublished(publishing.first, pending[publishing.first],
			publishing.n)
	case drifted.n > 0:
		h.State, h.Reason, h.Trouble = "degraded", describeDrift(drifted,
			pending[drifted.first]), causes.PendingProblem(pending[drifted.first])
	case h.GetRevision() < head:
		h.State, h.Reason = "behind", words.Count(head-h.GetRevision(), "revision")+" behind"
	default:
		h.State = "synced"
	}
}

// isFailed also matches a ref that is tried again: an attempt may last half a minute, and the wait for it a part of a
// second.
func isFailed(p *treev1.PendingRef) bool {
	return p.GetState() == "failed" || p.GetState() == "delivering" && p.GetRefused()
}

// selection is a number of refs, with the first one by name.
type selection struct {
	first string
	n     int
}

func selectRefs(pending map[string]*treev1.PendingRef, match func(*treev1.PendingRef) bool) (s selection) {
	for id, p := range pending {
		if match(p) {
			if s.n++; s.n == 1 || id < s.first {
				s.first = id
			}
		}
	}
	return s
}

// describeFailure describes the first of the refs that fail.
func describeFailure(s selection, p *treev1.PendingRef) string {
	text := s.first + ": " + causes.Reason(p)
	if p.GetNextAttempt() != nil {
		text += "; next attempt at " + clock(p.GetNextAttempt().AsTime())
	} else if p.GetState() == "delivering" {
		text += "; tried again now"
	}
	if s.n > 1 {
		text += fmt.Sprintf("; %d more fail", s.n-1)
	}
	return text
}

func describeDrift(s selection, p *treev1.PendingRef) string {
	if s.n == 1 {
		return s.first + " differs: " + causes.Reason(p)
	}
	return words.Count(s.n, "ref") + " differ, such as " + s.first + ": " + causes.Reason(p)
}

// lostPushes returns the number of this site's pushes that lost a conflict which is not resolved.
func (a *Agent) lostPushes() (n int) {
	for c := range a.Node.Catalog().AllConflicts() {
		if c.GetSite() == a.Config.Site {
			n++
		}
	}
	return n
}

func describeLost(n int) string {
	if n == 1 {
		return "a push here lost a conflict that is not resolved: see 'fanoutctl conflicts'"
	}
	return words.Count(n, "push", "pushes") + " here lost conflicts that are not resolved: see 'fanoutctl conflicts'"
}

func clock(t time.Time) string { return t.UTC().Format(time.TimeOnly) + " UTC" }
