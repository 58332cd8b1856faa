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
	// passesPerRound is in how many passes each hold is examined once if there are very many, and after how many an agent without
	// private holds looks for those that Harbor has copied.
	passesPerRound = 12
	// unknownKeys is the prefix of the store's keys for the unknown holds in teams' repositories. A sweep may not list such a
	// repository again for a day.
	unknownKeys = "hold-unknown/"
)

func (h hold) unknownKey() string { return unknownKeys + h.repo + "@" + h.digest }

func (h hold) location() string {
	if h.private {
		return registry.HeldRepository
	}
	return h.repo
}

func (h hold) tag() string { return local.HoldRef(h.location(), h.repo, h.digest).Tag }

func parseHold(key string, private bool) hold {
	repo, digest, _ := strings.Cut(key, "@")
	return hold{repo, digest, private}
}

// observe collects the holds that this pass examines, from the store, the catalog and the registry.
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

// shareCount returns over how many passes the work on some items is spread.
func (r *Reconciler) shareCount(items int) uint32 {
	return uint32(1 + min(items/(r.Desired.Few+1), env.Bound(r.Env, passesPerRound-1))) //nolint:gosec // it is positive
}

func (r *Reconciler) hasTurn(key string, shares uint32) bool {
	return crc32.ChecksumIEEE([]byte(key))%shares == r.passes%shares
}

// observeStoredUnknown adds the holds that ObserveHoldTag has noted.
func (p *pass) observeStoredUnknown() error {
	unknownHolds, err := p.Registry.Store.Values(unknownKeys)
	if len(unknownHolds) == 0 {
		return err
	}
	// Two repositories can have had the same name in the registry, one after the other.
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

// observePrivate lists the private holds, unless there is no reason to expect any.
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

// ObserveHoldTag notes a tag in the form of a hold that a team's repository lists, unless this site has put it or another agent
// may need it. read returns its digest. A tag that only dates an image is removed when that is no longer needed.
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

// RestoreLostHolds has the holds of a record put again that the list of its repository lacks, and reports whether there are any.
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

// inCatalog reports whether the catalog has a record of a repository. If not, another group may deliver it here.
func (r *Reconciler) inCatalog(repo string) bool {
	for range r.Desired.Catalog().Refs(repo) {
		return true
	}
	return false
}

// isOnlyFabric reports whether no other fabric uses the registry. Below headquarters, two would overwrite each other's tags.
// At headquarters both can publish from it, and then each has a marker there.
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
	return hasOwnMarker, nil // without a marker of its own, others may have none, too
}

// hasNewestCatalog reports whether this site has all that headquarters has published, as far as its group knows.
func (r *Reconciler) hasNewestCatalog() bool {
	snap := r.Desired.Catalog()
	roster := r.Node.Roster()
	return desired.IsComplete(snap) && roster.CutOff == nil && snap.Position().GetRevision() >= roster.Head
}
