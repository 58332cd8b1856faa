package agent

import (
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// damagedLayers decides whether a master leaves its clients to another one because of a damaged layer.
type damagedLayers struct {
	agent *Agent

	// lastDamagedRef is the image in which the last check has found damage.
	lastDamagedRef catalog.Ref
	// absent has the other masters that were down or read-only, and have not caught up since.
	absent map[string]bool
}

// damageVerdict is empty for a registry without known damage.
type damageVerdict struct {
	reason *sentence.Sentence
	// reportsCatchingUp means that the site reports itself as catching up, so that no other master leaves its clients to it.
	reportsCatchingUp bool
	mustWithdraw      bool
}

// evaluate compares this site with the members that the leader lists. hasCaughtUp means that this site has missed no image.
//
// mayWithdraw is false while the site gets clients, and the leader does not list it as catching up. Without that, two
// masters that find damage at the same time would leave their clients to each other.
func (d *damagedLayers) evaluate(ctx context.Context, members []*adminv1.TreeMember, hasCaughtUp, mayWithdraw bool) damageVerdict {
	a := d.agent
	masters := a.desired.OtherRegistries()
	others := slices.DeleteFunc(slices.Clone(members), func(m *adminv1.TreeMember) bool {
		return !slices.Contains(masters, m.GetSite()) || a.desired.ProbablySharesWith(m.GetSite())
	})
	d.noteAbsences(others, hasCaughtUp)
	if !d.isDamaged(ctx) {
		return damageVerdict{}
	}

	// A damaged layer is less bad than missed images or refused pushes. Such masters must still leave their clients here.
	isPresent := func(m *adminv1.TreeMember) bool { return !d.absent[m.GetSite()] }
	return damageVerdict{
		// The answer needs no login, so it names no repository.
		reason:            sentence.New("master-damaged", "the registry has a damaged layer; run fanoutctl verify %s --repair", a.Config.Site),
		reportsCatchingUp: slices.ContainsFunc(others, isPresent),
		mustWithdraw:      mayWithdraw && slices.ContainsFunc(others, canTakeAllClients),
	}
}

// noteAbsences updates absent. A site that is behind itself forgets them, since it is no better than they are.
func (d *damagedLayers) noteAbsences(others []*adminv1.TreeMember, hasCaughtUp bool) {
	absent := map[string]bool{}
	for _, m := range others {
		isAway := !canServe(m) || m.GetReadOnly()
		isReturning := d.absent[m.GetSite()] && m.GetCatchingUp()
		if isAway || isReturning {
			absent[m.GetSite()] = hasCaughtUp
		}
	}
	d.absent = absent
}

// isDamaged reports whether an image that this site should have contains a damaged layer. The layer alone is not enough:
// nothing repairs it after its images were deleted.
func (d *damagedLayers) isDamaged(ctx context.Context) bool {
	a := d.agent
	suspects := a.registry.Suspects()
	if len(suspects) == 0 {
		return false
	}
	isAffected := func(ref catalog.Ref) bool {
		record, _ := a.desired.Record(ref)
		if record == nil || catalog.Tombstone(record) || catalog.Expired(record) {
			return false
		}
		return slices.ContainsFunc(suspects, func(layer string) bool { return a.content.IsUnder(ctx, record, layer) })
	}
	if isAffected(d.lastDamagedRef) {
		return true
	}

	pending, _ := a.refs.PendingRefs()
	for p := range pending {
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		hasFailed := p.GetTrouble() != nil || a.refs.RepairNumber(ref) > 0 // a backlog may be long
		if hasFailed && isAffected(ref) {
			d.lastDamagedRef = ref
			return true
		}
	}
	return false
}
