package holds

import (
	"context"
	"errors"
	"hash/crc32"
	"maps"
	"path"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// passesPerRound is the number of passes in which each hold is examined once, if there are very many. It
	// is also how often an agent without private holds looks for private holds that Harbor's replication has
	// copied here.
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
// the catalog.
func (p *pass) observe(ctx context.Context) error {
	for _, private := range []bool{false, true} { // before the list, so that a hold that is put meanwhile does not seem lost
		stored, err := p.Registry.Holds(private)
		if err != nil {
			return err
		}
		for key, state := range stored {
			h := parseHold(key, private)
			p.holds[h] = (holdFacts{state: state})
			if state == local.HoldImmutable {
				p.warnedProjects[p.Explainer.ProjectHere(h.repo)] = true
			}
		}
	}
	shares := p.shareCount(len(p.holds))
	err := errors.Join(p.observeStoredUnknown(), p.observePrivate(ctx))
	for c := range p.Desired.Catalog().AllConflicts() {
		h := hold{repo: c.GetRepository(), digest: c.GetTarget().GetDigest()}
		p.conflictLosers[h] = true
		if has, _ := p.Registry.HasHold(h.repo, h.digest); !has && c.GetSite() == p.Config.Site && !p.Desired.Shadows(h.repo) {
			p.holds[h] = holdFacts{tagStatus: tagMissing}
		}
	}
	unknownBefore := p.unknown
	p.unknown = map[hold]bool{}
	for h, f := range p.holds {
		switch {
		case f.state == local.HoldAbsent && f.tagStatus == tagSeen:
			p.unknown[h] = true
			if unknownBefore[h] {
				p.holds[h] = holdFacts{tagStatus: tagSeenAgain}
			}
		case f.tagStatus != tagMissing && !p.hasTurn(h.repo, shares):
			delete(p.holds, h)
		}
	}
	return err
}

// shareCount returns the number of passes over which the work on a number of items is spread. It is 1 for few
// items, and at most passesPerRound.
func (r *Reconciler) shareCount(items int) uint32 {
	return uint32(1 + min(items/(r.Desired.Few+1), env.Bound(r.Env, passesPerRound-1))) //nolint:gosec // it is positive
}

// hasTurn reports whether the current pass examines the item with the given key. Each item has its turn once
// in the given number of shares.
func (r *Reconciler) hasTurn(key string, shares uint32) bool {
	return crc32.ChecksumIEEE([]byte(key))%shares == r.passes%shares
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
	withRegistryName := func(h hold) hold { return hold{p.Registry.Store.Name(h.repo), h.digest, h.private} }
	recorded := map[hold]bool{}
	for h := range p.holds {
		recorded[withRegistryName(h)] = true
	}

	for key := range unknownHolds {
		if h := parseHold(key, false); recorded[withRegistryName(h)] {
			err = errors.Join(err, p.Registry.Store.PutValue(h.unknownKey(), nil))
		} else {
			p.holds[h] = holdFacts{tagStatus: tagSeen}
		}
	}
	return err
}

// observePrivate lists the tags of registry.HeldRepository, and updates the private holds in p.holds from that
// list. It skips the request if there is no reason to expect any private hold.
func (p *pass) observePrivate(ctx context.Context) error {
	isPublic := func(h hold) bool { return !h.private }
	stored := slices.DeleteFunc(slices.Collect(maps.Keys(p.holds)), isPublic)
	unknown := slices.DeleteFunc(slices.Collect(maps.Keys(p.unknown)), isPublic)
	copied := p.Config.Registry.Type == registry.TypeHarbor && p.passes%passesPerRound == 0
	if !p.Desired.MayHoldPrivately() || len(stored)+len(unknown) == 0 && p.privateListed && !copied {
		return nil
	}
	tags, err := p.Registry.PrivateTags(ctx)
	p.privateListed = !errors.Is(err, registry.ErrUnavailable) && !errors.Is(err, registry.ErrTooMany)
	if err != nil {
		if len(stored) == 0 {
			return nil // the account may have no rights there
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
	repos := map[string]string{} // by the end of their tags
	for tag := range tags {
		digest := local.HeldDigest(tag)
		if digest != "" && len(repos) == 0 {
			for repo := range p.Desired.Catalog().Repositories("**") {
				repos[path.Ext(hold{repo, digest, true}.tag())] = repo
			}
		}
		if repo := repos[path.Ext(tag)]; digest != "" && repo != "" {
			p.holds[hold{repo, digest, true}] = holdFacts{tagStatus: tagSeen}
		}
	}
	return nil
}

// ObserveHoldTag handles a tag in the form of a hold that a sweep has found outside registry.HeldRepository.
// It stores the tag as an unknown hold, unless this site has put it or another agent may need it. If the tag
// is a date tag (see dates.go), it deletes the tag once its image no longer needs a date.
//
// read returns the digest to which the tag points. It is only called if necessary.
func (r *Reconciler) ObserveHoldTag(ctx context.Context, ref catalog.Ref, read func() (string, error)) error {
	if !isDateTag(ref.Tag) {
		start := hold{repo: ref.Repository, digest: "sha256:" + strings.TrimPrefix(ref.Tag, registry.HoldPrefix)}
		noted, err := r.Registry.Store.HasValues(start.unknownKey())
		if err != nil || noted || r.Registry.HasHoldTag(ref) {
			return err
		}
		if ofOtherAgent := r.Desired.SharesDifferently() || !r.inCatalog(ref.Repository); ofOtherAgent {
			return nil
		}
	}
	digest, err := read()
	switch h := (hold{repo: ref.Repository, digest: digest}); {
	case err != nil || digest == "":
		return err
	case h.tag() == ref.Tag:
		return r.Registry.Store.PutValue(h.unknownKey(), []byte{1})
	case isDateTag(ref.Tag) && !r.Desired.Shadows(h.repo) && !needsDate(r.Desired, h):
		return r.Registry.DeleteTag(ctx, h.repo, ref.Tag)
	}
	return nil
}

// RestoreLostHolds looks for the holds of a record that the store has recorded, but that are missing in tags,
// the list of the record's repository. It arranges for them to be put again, and reports whether there were
// any. tags is nil if the repository was not listed.
func (r *Reconciler) RestoreLostHolds(ctx context.Context, record *catalogv1.Record, tags map[string]string) (lost bool, _ error) {
	if !desired.HoldsContent(record) || tags == nil {
		return false, nil
	}
	for _, t := range catalog.Content(record) {
		h := hold{repo: record.GetRepository(), digest: t.Descriptor.GetDigest()}
		has, err := r.Registry.HasHoldIn(h.repo, h.repo, h.digest)
		if _, listed := tags[h.tag()]; has && !listed {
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
	memberMarkers := map[string]bool{}
	for _, m := range r.Desired.Catalog().AllMembers() { // a removed member leaves its marker in a shared registry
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

	// If this site has no marker, the sites of another fabric may have none either.
	return hasOwnMarker, nil
}

// hasNewestCatalog reports whether this site has all records that headquarters has published, according to the
// latest information of its group.
func (r *Reconciler) hasNewestCatalog() bool {
	snap := r.Desired.Catalog()
	roster := r.Node.Roster()
	return desired.IsComplete(snap) && roster.CutOff == nil && snap.Position().GetRevision() >= roster.Head
}
