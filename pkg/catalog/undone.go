package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An image that was rolled back, or refused by a gate, must be remembered even after its rollout has been archived or
// dropped. This file keeps a list of these "undone" images. rolledback.go has the code that uses it.
//
// An entry names the image and its rollout. Its Wave is empty after a rollback, and otherwise names the wave whose
// gate refused the image. Only the images that the rollout "introduced" are listed: those that one of its groups
// did not have before.

// maxUndone is the maximum number of undone images that are remembered.
const maxUndone = 1000

// rememberUndone updates the list of undone images with the outcome of a rollout. It is called for each rollout
// that is archived or dropped, oldest first.
func (m *Machine) rememberUndone(r *catalogv1.Rollout) {
	undone, refusingWave := howUndone(r)
	if undone == nil && r.GetPhase() != RolloutSucceeded {
		return // The rollout says nothing about its images.
	}

	// Remove the earlier entries that this outcome replaces.
	wasRefusedByGate := refusingWave != ""
	list := slices.DeleteFunc(slices.Clone(m.undone), func(entry *catalogv1.UndoneImage) bool {
		// A refusal by a gate must not replace a rollback, since policies consider only rollbacks.
		isRollback := entry.Wave == ""
		if wasRefusedByGate && isRollback {
			return false
		}
		return m.hasTriedAgain(r, entry)
	})

	if undone != nil {
		for _, digest := range m.introducedDigests(r) {
			list = append(list, &catalogv1.UndoneImage{
				Digest:  digest,
				Rollout: r.Id,
				Wave:    refusingWave,
				Undone: &catalogv1.Undone{
					By:     undone.By,
					At:     undone.At,
					Reason: clip(undone.Reason, maxReason),
				},
			})
		}
	}

	// Keep only the newest entries.
	if len(list) > maxUndone {
		list = list[len(list)-maxUndone:]
	}
	m.undone = list
}

// howUndone returns who has undone the images of a rollout, when and why, or nil if nobody has. A refusal by a gate
// counts as undone by the machine, and only then refusingWave is set to the name of the gate's wave.
func howUndone(r *catalogv1.Rollout) (undone *catalogv1.Undone, refusingWave string) {
	if rollback := UndoneOf(r); rollback != nil {
		return rollback, ""
	}
	if w := RefusedBy(r); w != nil {
		return &catalogv1.Undone{By: fanoutActor, At: r.Ended, Reason: w.Reason}, w.Name
	}
	return nil, ""
}

// hasTriedAgain reports whether r has introduced the image of an entry again, for the same groups and refs as the
// rollout of that entry.
func (m *Machine) hasTriedAgain(r *catalogv1.Rollout, entry *catalogv1.UndoneImage) bool {
	if !introducesUncovered(r, entry.Digest) {
		return false
	}
	// Despite its name, hasSucceededLater compares only groups and refs. So it also works if r has failed.
	return hasSucceededLater(m.archivedOutline(entry.Rollout), entry.Digest, []*catalogv1.Rollout{r})
}

// introducedDigests returns the digests of the images that a rollout has introduced, each once.
func (m *Machine) introducedDigests(r *catalogv1.Rollout) (digests []string) {
	for _, it := range r.Items {
		digest := it.GetTarget().GetDigest()
		if !slices.Contains(digests, digest) && m.introduces(r, digest) {
			digests = append(digests, digest)
		}
	}
	return digests
}

// archivedOutline returns an archived rollout without its groups and steps. It returns nil if the archive does
// not have the rollout, or if it can't be decoded.
func (s *state) archivedOutline(id string) *catalogv1.Rollout {
	at := s.archivedIndex(id)
	if at < 0 {
		return nil
	}
	r, err := Outline(s.archived[at])
	if err != nil {
		return nil
	}
	return r
}

// lastArchivedFailure searches the list of undone images for a digest. It returns the latest rollout in which that
// image has failed, or nil if there is none. failed selects the kind of failure, such as a rollback.
//
// succeeded contains the later rollouts that have succeeded with the image. A failure is ignored if one of them
// reached the same groups.
func (s *state) lastArchivedFailure(
	digest string, failed func(*catalogv1.Rollout) bool, succeeded []*catalogv1.Rollout,
) *catalogv1.Rollout {
	for _, image := range slices.Backward(s.undone) {
		if image.Digest != digest {
			continue
		}

		rollout := standInRollout(image)

		// Prefer the whole rollout, if the archive still has it and it shows the failure.
		if at := s.archivedIndex(image.Rollout); at >= 0 {
			if whole, err := Unarchive(s.archived[at]); err == nil && failed(whole) {
				rollout = whole
			}
		}

		if failed(rollout) && !hasSucceededLater(rollout, digest, succeeded) {
			return rollout
		}
	}
	return nil
}

// standInRollout returns a rollout that has only the ID and the outcome that an undone image records. That is
// enough for UndoneOf and RefusedBy.
func standInRollout(image *catalogv1.UndoneImage) *catalogv1.Rollout {
	rollout := &catalogv1.Rollout{Id: image.Rollout, Ended: image.Undone.At, Settled: true}
	wasRefusedByGate := image.Wave != ""
	if !wasRefusedByGate {
		rollout.Phase = RolloutRolledBack
		rollout.Undone = image.Undone
		return rollout
	}

	rollout.Phase = RolloutFailed
	rollout.Waves = []*catalogv1.RolloutWave{{
		Name:   image.Wave,
		Reason: image.Undone.Reason,
		Gates:  []*catalogv1.RolloutGate{{Result: GateFailed}},
	}}
	return rollout
}

// validateUndone checks the list of undone images in a snapshot.
func validateUndone(list []*catalogv1.UndoneImage) *Refusal {
	if len(list) > maxUndone {
		return refuse(ErrInvalid, "%d images that were rolled back, at most %d are remembered", len(list), maxUndone)
	}

	for _, image := range list {
		if !ValidDigest(image.GetDigest()) || image.Undone == nil {
			return refuse(ErrInvalid, "%s was rolled back, and nobody did it", quote(image.GetDigest()))
		}
		if err := validateID("rollout", image.Rollout); err != nil {
			return err
		}
		if err := validateTime("rollback", image.Undone.At); err != nil {
			return err
		}
		if err := validateText(image.Undone.By, image.Undone.Reason, image.Wave); err != nil {
			return err
		}
	}
	return nil
}
