package catalog

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// After a restore, a site may show a newer image than its record has. It must be able to tell a change that moves its tag
// from one that only adds a signature or a staged push. So a record says when its older images were chosen.

// recordDecision notes in which change an image of a ref was chosen.
func (e *edit) recordDecision(ref Ref, d *catalogv1.Decision) {
	if e.decided == nil {
		e.decided = map[Ref][]*catalogv1.Decision{}
	}
	e.decided[ref] = slices.Insert(e.decided[ref], 0, d) // the last one for a digest counts
}

// decideNow notes that this edit chooses an image for a ref, or with an empty digest that it deletes the tag.
func (e *edit) decideNow(ref Ref, digest string) {
	e.recordDecision(ref, e.m.decisionInNextChange(digest))
}

// renewDecisions dates the images of a rollout to this change when it reaches another group. Otherwise, after a restore, a site
// that has seen a lost wave would keep its previous image as the newer one.
func (e *edit) renewDecisions(r *catalogv1.Rollout) {
	if !e.m.datesImages() || e.m.level < feature.UndecidedTags || Ended(r) {
		return
	}
	for _, it := range r.Items {
		if !e.m.covered(it) {
			e.decideNow(itemRef(it), it.Target.GetDigest())
		}
	}
}

func (m *Machine) decisionInNextChange(digest string) *catalogv1.Decision {
	return &catalogv1.Decision{Digest: digest, Epoch: m.position.Epoch, Revision: m.position.Revision + 1}
}

func (m *Machine) recoveryHistory() recovery.History {
	return recovery.History{Epoch: m.position.Epoch, Ancestors: m.ancestors}
}

func (m *Machine) datesImages() bool { return m.level >= feature.Recovery && len(m.ancestors) > 0 }

// noteRollbacks notes the images that this edit rolls back. Their records change even if no layer named a group, since a
// wave may have passed after the backup.
func (e *edit) noteRollbacks() (withdrawn map[Ref][]string) {
	if !e.m.datesImages() {
		return nil
	}
	withdrawn = map[Ref][]string{}
	for id, r := range e.rollouts {
		if r.GetUndone() == nil || e.m.rollout(id).GetUndone() != nil {
			continue
		}
		for _, it := range r.Items {
			if ref := itemRef(it); !it.Shared && e.record(ref) != nil {
				withdrawn[ref] = sortedOnce(append(withdrawn[ref], it.Target.GetDigest()))
				e.touched[ref] = true
			}
		}
	}
	return withdrawn
}

// dateImages sets the decisions and the withdrawn images of the record that follows held.
func (e *edit) dateImages(stored, rec *catalogv1.Record, rolledBack []string) {
	if !e.m.datesImages() {
		return
	}
	history := e.m.recoveryHistory()
	var decisions, withdrawn []*catalogv1.Decision
	for _, digest := range servedDigests(rec) {
		decision := recovery.Find(e.decided[RefOf(rec)], digest)
		if decision == nil {
			// Nobody has chosen it now. If held lacks it, it is a staged push, or the end of an expired tag.
			decision = &catalogv1.Decision{Digest: digest}
			if stored != nil && slices.Contains(servedDigests(stored), digest) {
				decision = history.Decided(stored, digest)
			} else if digest != "" {
				continue
			}
		}
		if decision.Epoch != history.Epoch {
			decisions = append(decisions, decision)
		}
	}
	for _, digest := range rolledBack {
		withdrawn = append(withdrawn, e.m.decisionInNextChange(digest))
	}
	withdrawn = append(withdrawn, stored.GetLifecycle().GetWithdrawn()...)
	if len(decisions) == 0 { // every site moves its tag
		withdrawn = nil
	}
	if len(decisions) > 0 || rec.Lifecycle != nil {
		rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
		rec.Lifecycle.Decisions = decisions
		rec.Lifecycle.Withdrawn = withdrawn[:min(len(withdrawn), maxHistory)]
	}
}

// servedDigests returns what the base and the layers of a record show, sorted. An empty digest stands for a missing tag.
func servedDigests(rec *catalogv1.Record) []string {
	all := []string{TagDigest(rec)}
	for _, l := range rec.GetReleases() {
		all = append(all, l.Target.GetDigest())
	}
	return sortedOnce(all)
}
