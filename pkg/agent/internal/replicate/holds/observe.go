package holds

import (
	"context"
	"errors"
	"hash/crc32"
	"path"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the holds that a pass of the Reconciler must examine. A hold is an extra tag that protects an
// image from garbage collection, and a pass is one call of Reconcile. It compares the store, which records the
// holds that this site has put, with the hold tags in the registry:
//
//   - A hold in both is normal.
//   - A hold that only the store has is lost.
//   - A hold that only the registry has is unknown. Another agent may have put it.
//
// A private hold is in fanout's own repository, registry.HeldRepository, and each pass can list those tags itself. Any
// other hold is in the repository of its image, and the sweep reports it through ObserveHoldTag or RestoreLostHolds.

const (
	// passesPerRound is the largest number of passes over which the examination of all holds is spread. Once
	// in that many passes, an agent without private holds also looks for private holds that Harbor's
	// replication has copied here.
	passesPerRound = 12
	// unknownKeys is the prefix of the store's keys for unknown holds outside registry.HeldRepository. An
	// unknown hold is a hold tag that the registry has, but that this site has not put. These holds are stored
	// because a sweep may not examine their repository again for a day.
	unknownKeys = "hold-unknown/"
)

// unknownKey returns the store's key under which h is recorded as an unknown hold.
func (h hold) unknownKey() string { return unknownKeys + h.repo + "@" + h.digest }

// location returns the repository that contains the tag of the hold.
func (h hold) location() string {
	if h.private {
		return registry.HeldRepository
	}
	return h.repo
}

func (h hold) tag() string { return local.HoldRef(h.location(), h.repo, h.digest).Tag }

// parseHold returns the hold for a key of the form "repository@digest".
func parseHold(key string, private bool) hold {
	repo, digest, _ := strings.Cut(key, "@")
	return hold{repo, digest, private}
}

// observe fills p.holds with the holds that this pass examines. It finds them in the store, the registry and
// the catalog. After an error, p.holds still has the holds that were found.
func (p *pass) observe(ctx context.Context) error {
	// The store is read before the registry's list, so that a hold that is put in between does not seem lost.
	for _, private := range []bool{false, true} {
		stored, err := p.Registry.Holds(private)
		if err != nil {
			return err
		}
		for key, state := range stored {
			h := parseHold(key, private)
			p.holds[h] = holdFacts{state: state}
			if state == local.HoldImmutable {
				// A hold that can't be removed has caused a warning for its project, which is not repeated.
				p.warnedProjects[p.Explainer.ProjectHere(h.repo)] = true
			}
		}
	}
	passCount := p.passesToSpreadOver(len(p.holds))

	// If one of these steps fails, the other holds are still examined. The errors are returned at the end.
	unknownErr := p.observeStoredUnknown()
	privateErr := p.observePrivate(ctx)

	p.observeConflicts()
	p.selectDueHolds(passCount)
	return errors.Join(unknownErr, privateErr)
}

// observeConflicts fills p.conflictLosers. An image that has lost a conflict at this site needs a hold until
// the conflict is resolved, so it also adds such holds to p.holds if they are missing.
func (p *pass) observeConflicts() {
	for conflict := range p.Desired.Catalog().AllConflicts() {
		h := hold{repo: conflict.GetRepository(), digest: conflict.GetTarget().GetDigest()}
		p.conflictLosers[h] = true

		hasHold, _ := p.Registry.HasHold(h.repo, h.digest)
		lostHere := conflict.GetSite() == p.Config.Site
		if !hasHold && lostHere && !p.Desired.Shadows(h.repo) {
			p.holds[h] = holdFacts{tagStatus: tagMissing}
		}
	}
}

// selectDueHolds removes the holds from p.holds that this pass need not examine, and updates p.unknown.
// Unknown and missing holds are examined in every pass, and the others once in passCount passes.
func (p *pass) selectDueHolds(passCount uint32) {
	unknownBefore := p.unknown
	p.unknown = map[hold]bool{}
	for h, f := range p.holds {
		switch {
		case f.state == local.HoldAbsent && f.tagStatus == tagSeen: // only the registry has it, so it is unknown
			p.unknown[h] = true
			if unknownBefore[h] {
				p.holds[h] = holdFacts{tagStatus: tagSeenAgain}
			}
		case f.tagStatus != tagMissing && !p.hasTurn(h.repo, passCount):
			delete(p.holds, h)
		}
	}
}

// passesToSpreadOver returns the number of passes over which the work on a number of items is spread. It is 1
// for few items, and at most passesPerRound.
func (r *Reconciler) passesToSpreadOver(items int) uint32 {
	extraPasses := min(items/(r.Desired.BatchSize+1), env.Bound(r.Env, passesPerRound-1))
	return uint32(1 + extraPasses) //nolint:gosec // it is positive
}

// hasTurn reports whether the current pass examines the item with the given key. Each item has its turn once
// in passCount passes.
func (r *Reconciler) hasTurn(key string, passCount uint32) bool {
	return crc32.ChecksumIEEE([]byte(key))%passCount == r.passes%passCount
}

// observeStoredUnknown adds the unknown holds that ObserveHoldTag has stored to p.holds. If this site has
// recorded such a hold as its own in the meantime, it deletes the stored entry instead.
func (p *pass) observeStoredUnknown() error {
	unknownHolds, err := p.Registry.Store.Values(unknownKeys)
	if len(unknownHolds) == 0 {
		return err
	}

	// Holds are compared by the names in the registry, because two repositories of the catalog can have had
	// the same name there, one after the other.
	withRegistryName := func(h hold) hold {
		return hold{repo: p.Registry.Store.Name(h.repo), digest: h.digest, private: h.private}
	}
	recorded := map[hold]bool{}
	for h := range p.holds {
		recorded[withRegistryName(h)] = true
	}

	for key := range unknownHolds {
		if h := parseHold(key, false /* private */); recorded[withRegistryName(h)] {
			err = errors.Join(err, p.Registry.Store.PutValue(h.unknownKey(), nil)) // nil deletes the key
		} else {
			p.holds[h] = holdFacts{tagStatus: tagSeen}
		}
	}
	return err
}

// observePrivate lists the tags of registry.HeldRepository, and updates the private holds in p.holds from that
// list. It skips the request if there is no reason to expect any private hold. It returns the error of the
// request only if the store has private holds.
func (p *pass) observePrivate(ctx context.Context) error {
	stored := privateHolds(p.holds)
	if !p.shouldListPrivate(len(stored) > 0) {
		return nil
	}

	tags, err := p.Registry.PrivateTags(ctx)
	// A refusal counts as a list, too. Only if the registry was down or busy must the next pass ask again.
	p.privateListed = !errors.Is(err, registry.ErrUnavailable) && !errors.Is(err, registry.ErrTooMany)
	if err != nil {
		if len(stored) == 0 {
			return nil // The account may have no rights in that repository.
		}
		return err
	}

	for _, h := range stored {
		f := holdFacts{state: p.holds[h].state, tagStatus: tagMissing}
		if tags[h.tag()] {
			f.tagStatus = tagSeen
		}
		p.holds[h] = f
		delete(tags, h.tag())
	}

	// The remaining tags are unknown holds.
	p.addUnknownPrivate(tags)
	return nil
}

// privateHolds returns the keys of a map that are private holds.
func privateHolds[V any](holds map[hold]V) (private []hold) {
	for h := range holds {
		if h.private {
			private = append(private, h)
		}
	}
	return private
}

// shouldListPrivate reports whether this pass must list the tags of registry.HeldRepository. hasStored is true if
// the store has private holds.
func (p *pass) shouldListPrivate(hasStored bool) bool {
	if !p.Desired.MayHoldPrivately() {
		return false
	}
	hasUnknown := len(privateHolds(p.unknown)) > 0
	if hasStored || hasUnknown || !p.privateListed {
		return true
	}
	// Harbor's replication may have copied holds here, so look for them once in each round.
	return p.Config.Registry.Type == registry.TypeHarbor && p.passes%passesPerRound == 0
}

// addUnknownPrivate adds the holds for the given tags of registry.HeldRepository to p.holds. Such a tag ends in
// a dot and a hash of the image's repository, so the repository is found by computing that suffix for all
// repositories of the catalog.
func (p *pass) addUnknownPrivate(tags map[string]bool) {
	repoBySuffix := map[string]string{}
	for tag := range tags {
		digest := local.HeldDigest(tag)
		if digest == "" {
			continue
		}

		// Fill the map for the first hold. The suffix does not depend on the digest, so it serves all tags.
		if len(repoBySuffix) == 0 {
			for repo := range p.Desired.Catalog().Repositories("**") {
				candidate := hold{repo: repo, digest: digest, private: true}
				repoBySuffix[path.Ext(candidate.tag())] = repo
			}
		}
		if repo := repoBySuffix[path.Ext(tag)]; repo != "" {
			h := hold{repo: repo, digest: digest, private: true}
			p.holds[h] = holdFacts{tagStatus: tagSeen}
		}
	}
}

// ObserveHoldTag handles a tag in the form of a hold that a sweep has found outside registry.HeldRepository.
// It stores the tag as an unknown hold, unless this site has put it or another agent may need it.
//
// A date tag has a similar form. It gives an image a later push time in Harbor, so that retention rules see
// the images in the right order (see dates.go). ObserveHoldTag deletes such a tag once its image no longer
// needs it.
//
// read returns the digest to which the tag points. It is only called if necessary.
func (r *Reconciler) ObserveHoldTag(ctx context.Context, ref catalog.Ref, read func() (string, error)) error {
	if !isDateTag(ref.Tag) {
		if isNew, err := r.isNewUnknownHold(ref); err != nil || !isNew {
			return err
		}
	}

	digest, err := read()
	if err != nil || digest == "" {
		return err
	}

	h := hold{repo: ref.Repository, digest: digest}
	switch {
	case h.tag() == ref.Tag:
		// The tag matches the digest of its image, so it is really a hold.
		return r.Registry.Store.PutValue(h.unknownKey(), []byte{1}) // only the key matters
	case isDateTag(ref.Tag) && !r.Desired.Shadows(h.repo) && !needsDate(r.Desired, h):
		return r.Registry.DeleteTag(ctx, h.repo, ref.Tag)
	}
	return nil
}

// isNewUnknownHold reports whether a hold tag is not yet in the store, and no other agent may need it.
func (r *Reconciler) isNewUnknownHold(ref catalog.Ref) (bool, error) {
	// The tag contains only the beginning of the digest, so the store is searched by that prefix.
	partial := hold{repo: ref.Repository, digest: "sha256:" + strings.TrimPrefix(ref.Tag, registry.HoldPrefix)}
	isStoredAsUnknown, err := r.Registry.Store.HasValues(partial.unknownKey())
	if err != nil {
		return false, err
	}
	if isStoredAsUnknown || r.Registry.HasHoldTag(ref) {
		return false, nil
	}

	mayBelongToOtherAgent := r.Desired.SharesDifferently() || !r.inCatalog(ref.Repository)
	return !mayBelongToOtherAgent, nil
}

// RestoreLostHolds checks the recorded holds on the images of a record. If the registry has lost some, it
// arranges for them to be put again, and returns true. tags is keyed by the tags that the registry lists in the
// record's repository. If it is nil, the repository was not listed, and nothing is checked.
func (r *Reconciler) RestoreLostHolds(
	ctx context.Context, record *catalogv1.Record, tags map[string]string,
) (lost bool, _ error) {
	if !desired.HoldsContent(record) || tags == nil {
		return false, nil
	}

	for _, image := range catalog.Content(record) {
		h := hold{repo: record.GetRepository(), digest: image.Descriptor.GetDigest()}
		isRecorded, err := r.Registry.HasHoldIn(h.repo, h.repo, h.digest)
		if _, isListed := tags[h.tag()]; isRecorded && !isListed {
			lost = true
			err = r.put(ctx, h, local.HoldPut)
		}
		if err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// inCatalog reports whether the catalog has any record of a repository. If it has none, another group may be
// delivering that repository to this registry.
func (r *Reconciler) inCatalog(repo string) bool {
	for range r.Desired.Catalog().Refs(repo) {
		return true
	}
	return false
}

// isOnlyFabric reports whether no other fabric uses this registry. Below headquarters that is assumed, because
// two fabrics would overwrite each other's tags. At headquarters, two fabrics can publish from the same
// registry. Each of their sites then keeps a marker there, which is a tag in registry.MarkerRepository.
func (r *Reconciler) isOnlyFabric(ctx context.Context) (bool, error) {
	if !r.Config.Headquarters() {
		return true, nil
	}

	// Removed members count, too, because they leave their markers in a shared registry.
	memberMarkers := map[string]bool{}
	for _, m := range r.Desired.Catalog().AllMembers() {
		memberMarkers[registry.MarkerTag(m.GetSite())] = true
	}

	hasOwnMarker := false
	for tag, err := range r.Registry.Tags(ctx, registry.MarkerRepository) {
		if errors.Is(err, registry.ErrNotFound) {
			break
		}
		if err != nil || !memberMarkers[tag] {
			return false, err
		}
		hasOwnMarker = hasOwnMarker || tag == registry.MarkerTag(r.Config.Site)
	}

	// The absence of other markers is proof only if this site has its own marker. Otherwise the sites of
	// another fabric may have none either.
	return hasOwnMarker, nil
}

// hasNewestCatalog reports whether this site has all records that headquarters has published, according to the
// latest information of its group.
func (r *Reconciler) hasNewestCatalog() bool {
	snap := r.Desired.Catalog()
	roster := r.Node.Roster()
	return desired.IsComplete(snap) && roster.CutOff == nil && snap.Position().GetRevision() >= roster.Head
}
