package agent

import (
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// damagedLayers decides whether a master (a registry of headquarters) should leave its clients to another
// master because it has a damaged layer. It is part of the answer to /readyz?for=balancer. See
// ready_balancer.go.
//
// A damaged master withdraws in two steps. First it reports itself as "catching up", like a master that has
// missed images, so that no other master leaves its clients to it. Once the leader lists it so, it fails the
// health check, provided that another master can take all clients.
type damagedLayers struct {
	agent *Agent

	// lastDamagedRef is the ref in which damage was last found. The next check looks at it first.
	lastDamagedRef catalog.Ref
	// absent is the set of the other masters that are down or read-only, or are still catching up after that.
	absent map[string]bool
}

// damageVerdict is the result of damagedLayers.evaluate. It is the zero value for a registry without known
// damage.
type damageVerdict struct {
	// reason explains the damage in the answer to the health check.
	reason *sentence.Sentence
	// reportsCatchingUp is true if the site reports itself as catching up, so that no other master leaves its
	// clients to it.
	reportsCatchingUp bool
	// mustWithdraw is true if the load balancer should send the clients to another master.
	mustWithdraw bool
}

// evaluate checks this site for damage, and compares it with the members that the leader lists. hasCaughtUp is
// true if this site has missed no image.
//
// mayWithdraw is false while the site gets clients and the leader does not yet list it as catching up.
// Otherwise two masters that find damage at the same time would leave their clients to each other.
func (d *damagedLayers) evaluate(
	ctx context.Context, members []*adminv1.TreeMember, hasCaughtUp, mayWithdraw bool,
) damageVerdict {
	a := d.agent

	others := d.mastersWithSeparateStorage(members)
	if hasCaughtUp {
		d.noteAbsences(others)
	} else {
		// This site is no better than an absent master, so no master counts as absent.
		d.absent = nil
	}

	if !d.isDamaged(ctx) {
		return damageVerdict{}
	}

	// Missed images and refused pushes are worse than a damaged layer. So if all other masters are absent, this
	// site does not report itself as catching up, and they can leave their clients to it.
	isPresent := func(m *adminv1.TreeMember) bool { return !d.absent[m.GetSite()] }
	return damageVerdict{
		// The health check needs no login, so its answer must not contain the name of a repository.
		reason: sentence.New("master-damaged",
			"the registry has a damaged layer; run fanoutctl verify %s --repair", a.Config.Site),
		reportsCatchingUp: slices.ContainsFunc(others, isPresent),
		mustWithdraw:      mayWithdraw && slices.ContainsFunc(others, canTakeAllClients),
	}
}

// mastersWithSeparateStorage returns the other masters that don't share this site's storage. Only they can have
// an intact copy of a damaged layer.
func (d *damagedLayers) mastersWithSeparateStorage(members []*adminv1.TreeMember) []*adminv1.TreeMember {
	masters := d.agent.desired.OtherRegistries()
	var separate []*adminv1.TreeMember
	for _, m := range members {
		if slices.Contains(masters, m.GetSite()) && !d.agent.desired.ProbablySharesWith(m.GetSite()) {
			separate = append(separate, m)
		}
	}
	return separate
}

// noteAbsences updates d.absent from the current state of the other masters.
func (d *damagedLayers) noteAbsences(others []*adminv1.TreeMember) {
	absent := map[string]bool{}
	for _, m := range others {
		isAway := !canServe(m) || m.GetReadOnly()
		isReturning := d.absent[m.GetSite()] && m.GetCatchingUp()
		if isAway || isReturning {
			absent[m.GetSite()] = true
		}
	}
	d.absent = absent
}

// isDamaged reports whether an image that this site should have contains a damaged layer. If so, it remembers
// the image's ref in d.lastDamagedRef. Other damaged layers are ignored, because nothing repairs a layer after
// its images were deleted.
func (d *damagedLayers) isDamaged(ctx context.Context) bool {
	a := d.agent
	// The suspects are the digests of the blobs that are believed to be damaged in the registry.
	suspects := a.registry.Suspects()
	if len(suspects) == 0 {
		return false
	}

	if d.containsAny(ctx, d.lastDamagedRef, suspects) {
		return true
	}

	pending, _ := a.refs.PendingRefs()
	for p := range pending {
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		// The backlog may be long, so only the refs that have failed (GetTrouble is the cause) or have an open
		// repair are examined.
		hasFailed := p.GetTrouble() != nil || a.refs.RepairNumber(ref) > 0
		if hasFailed && d.containsAny(ctx, ref, suspects) {
			d.lastDamagedRef = ref
			return true
		}
	}
	return false
}

// containsAny reports whether the image of a ref contains one of the layers. It returns false if the ref is
// unknown, deleted (a tombstone) or expired.
func (d *damagedLayers) containsAny(ctx context.Context, ref catalog.Ref, layers []string) bool {
	a := d.agent
	record, _ := a.desired.Record(ref)
	if record == nil || catalog.Tombstone(record) || catalog.Expired(record) {
		return false
	}
	return slices.ContainsFunc(layers, func(layer string) bool { return a.content.IsUnder(ctx, record, layer) })
}
