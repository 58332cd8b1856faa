package catalog

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// After headquarters is restored from a backup, a site may serve a newer image than the restored record has.
// The site keeps that image until somebody chooses another one. So it must be able to distinguish a change
// that chooses an image for the tag from a change that only adds a signature or a staged push.
//
// For that purpose, a record lists a decision (catalogv1.Decision) for each of its images that was chosen
// before the restore. The decision names the epoch and the revision of that choice. An image without a
// decision is as new as the record. internal/rules/recovery compares decisions.
//
// For example, the backup has image A for app/web:1, and a site got B after the backup was made. A new
// signature of A gives the record a new revision, but A keeps its old decision, so the site keeps B. A push of
// C has no decision, so the site moves its tag to C.
//
// A record also lists its "withdrawn" images, which were rolled back after the restore.
//
// Each restore starts a new epoch, and the epochs before it are its ancestors. An edit collects the changes of
// records and rollouts that the machine then commits together.

// recordDecision notes in the edit in which change an image of a ref was chosen. setDecisions later copies the
// notes into the record.
func (e *edit) recordDecision(ref Ref, d *catalogv1.Decision) {
	if e.decisions == nil {
		e.decisions = map[Ref][]*catalogv1.Decision{}
	}
	// The first entry for a digest counts, so the latest decision goes to the front.
	e.decisions[ref] = slices.Insert(e.decisions[ref], 0, d)
}

// decideNow notes that this edit chooses an image for a ref. An empty digest means that it deletes the tag.
func (e *edit) decideNow(ref Ref, digest string) {
	e.recordDecision(ref, e.machine.decisionInNextChange(digest))
}

// renewDecisions notes that this edit chooses the images of a rollout again. It skips the refs that a later
// rollout has taken over. It is called when the rollout reaches another group.
//
// A site may have got a newer image after the backup was made. Without a new decision, the site would keep
// that image instead of taking the image of the rollout.
func (e *edit) renewDecisions(r *catalogv1.Rollout) {
	if !e.machine.mustListDecisions() || Ended(r) {
		return
	}
	if e.machine.level < feature.UndecidedTags {
		return // Older members don't renew decisions, and all members must compute the same records.
	}

	for _, it := range r.Items {
		if isTakenOver := e.machine.isCovered(it); !isTakenOver {
			e.decideNow(itemRef(it), it.Target.GetDigest())
		}
	}
}

// decisionInNextChange returns a decision that chooses an image in the change with the next revision.
func (m *Machine) decisionInNextChange(digest string) *catalogv1.Decision {
	return &catalogv1.Decision{Digest: digest, Epoch: m.position.Epoch, Revision: m.position.Revision + 1}
}

// recoveryHistory returns the current epoch and its ancestors, by which decisions are compared.
func (m *Machine) recoveryHistory() recovery.History {
	return recovery.History{Epoch: m.position.Epoch, Ancestors: m.ancestors}
}

// mustListDecisions reports whether records must list decisions, which is the case once headquarters has been
// restored.
func (m *Machine) mustListDecisions() bool {
	return m.level >= feature.Recovery && len(m.ancestors) > 0
}

// noteRollbacks returns the digests of the images that this edit rolls back, by ref. It leaves out the refs of images
// unless headquarters has been restored.
//
// It also marks the records of these refs as touched, so that they get a new revision. It does so even if the
// rollout seems to have reached no group, since a wave may have reached groups after the backup was made.
func (e *edit) noteRollbacks() (withdrawn map[Ref][]string) {
	withdrawn = map[Ref][]string{}
	for id, r := range e.rollouts {
		// r is the edit's version of the rollout, and the machine still has the stored one. A rollback sets Undone.
		startsRollback := r.GetUndone() != nil && e.machine.rollout(id).GetUndone() == nil
		if !startsRollback {
			continue
		}
		for _, it := range r.Items {
			if it.Shared {
				continue // The item is not rolled back, because a later rollout needs the same image.
			}
			ref := itemRef(it)
			if !e.machine.mustListDecisions() && !e.machine.isUpgradeRef(ref) {
				continue
			}
			// mutableRecord adds the ref's record to the edit, if there is one.
			if e.mutableRecord(ref) != nil {
				withdrawn[ref] = sortedOnce(append(withdrawn[ref], it.Target.GetDigest()))
				e.touched[ref] = true
			}
		}
	}
	return withdrawn
}

// setDecisions sets the decisions and the withdrawn images in the lifecycle of rec. stored is the record that
// rec replaces, or nil. rolledBack contains the digests of the images that this edit rolls back.
func (e *edit) setDecisions(stored, rec *catalogv1.Record, rolledBack []string) {
	if !e.machine.mustListDecisions() {
		return
	}

	decisions := e.decisionsFromEarlierEpochs(stored, rec)
	if len(decisions) == 0 && rec.Lifecycle == nil {
		return // There is nothing to list, and nothing to clear.
	}

	// Without decisions, all images were chosen since the restore. Every site then moves its tag anyway, so the
	// list of withdrawn images is not needed.
	var withdrawn []*catalogv1.Decision
	if len(decisions) > 0 {
		withdrawn = e.withdrawnImages(stored, rolledBack)
	}

	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.Decisions = decisions
	rec.Lifecycle.Withdrawn = withdrawn
}

// decisionsFromEarlierEpochs returns the decisions that rec must list. It leaves out those of the current epoch,
// since an image without a decision counts as chosen in that epoch.
func (e *edit) decisionsFromEarlierEpochs(stored, rec *catalogv1.Record) (decisions []*catalogv1.Decision) {
	history := e.machine.recoveryHistory()
	for _, digest := range servedDigests(rec) {
		decision := e.decisionFor(stored, rec, digest, history)
		if decision != nil && decision.Epoch != history.Epoch {
			decisions = append(decisions, decision)
		}
	}
	return decisions
}

// withdrawnImages returns the images in rolledBack, followed by those that the stored record lists as
// withdrawn. It returns at most maxHistory of them.
func (e *edit) withdrawnImages(stored *catalogv1.Record, rolledBack []string) (withdrawn []*catalogv1.Decision) {
	for _, digest := range rolledBack {
		withdrawn = append(withdrawn, e.machine.decisionInNextChange(digest))
	}
	withdrawn = append(withdrawn, stored.GetLifecycle().GetWithdrawn()...)
	return withdrawn[:min(len(withdrawn), maxHistory)]
}

// decisionFor returns the decision that chose an image of rec, or nil if the image needs none. stored is the
// record that rec replaces, or nil.
func (e *edit) decisionFor(stored, rec *catalogv1.Record, digest string, history recovery.History) *catalogv1.Decision {
	if decision := recovery.Find(e.decisions[RefOf(rec)], digest); decision != nil {
		return decision // This edit has chosen the image.
	}
	if stored != nil && slices.Contains(servedDigests(stored), digest) {
		return history.DecisionFor(stored, digest) // The image keeps its decision.
	}
	if digest == "" {
		// This is the missing tag of a record that had expired. A decision without an epoch is older than all
		// others.
		return &catalogv1.Decision{}
	}
	return nil // The image is a staged push.
}

// servedDigests returns the digests that any group may serve for a record, sorted: that of its base, and those
// of its layers. An empty digest stands for a missing tag.
func servedDigests(rec *catalogv1.Record) []string {
	all := []string{TagDigest(rec)}
	for _, l := range rec.GetReleases() {
		all = append(all, l.Target.GetDigest())
	}
	return sortedOnce(all)
}
