package desired

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the images that rollouts have promoted from one repository into another. If a signature is
// later added to such an image in the source repository, it must follow the image to the destination.

// Promotion describes an image that a rollout has promoted from one repository into another.
type Promotion struct {
	Rollout  string    // the ID of the rollout
	Started  time.Time // when the rollout started
	Archived bool      // whether the rollout is archived
	From, To catalog.Ref
	Target   *catalogv1.Descriptor // the image
}

// PromotionKey identifies a promotion.
type PromotionKey struct {
	Rollout  string
	From, To catalog.Ref
}

// Key returns the key that identifies the promotion.
func (p Promotion) Key() PromotionKey { return PromotionKey{p.Rollout, p.From, p.To} }

// Promotions finds promotions in the catalog. It finds none below headquarters, because only headquarters
// stores rollouts.
//
// The catalog archives a rollout some time after its end, in an encoded form. Promotions keeps an index of the
// archived rollouts, so that it decodes each only once. The zero value is ready to use, and is safe for
// concurrent use.
type Promotions struct {
	mu sync.Mutex
	// archived is the list of archived rollouts from which the maps below were built. The maps contain only
	// promotions of these rollouts.
	archived []*catalogv1.ArchivedRollout
	// byRollout has the promotions by the ID of their rollout.
	byRollout map[string][]Promotion
	// byRepository lists each promotion under both its source and its destination repository.
	byRepository map[string][]Promotion
	// sources maps an image in a destination repository to the refs from which it was promoted.
	sources map[image][]catalog.Ref
}

// image identifies an image in a repository.
type image struct{ repository, digest string }

// Sources returns the refs in other repositories from which an image was promoted into a repository.
func (x *Promotions) Sources(snap *catalog.Snapshot, repo, digest string) []catalog.Ref {
	x.mu.Lock()
	x.update(snap)
	out := slices.Clone(x.sources[image{repo, digest}])
	x.mu.Unlock()

	// The index has only the archived rollouts, so search the other rollouts one by one.
	for _, r := range snap.Rollouts() {
		for _, p := range promotionsOf(r) {
			isSameImage := p.To.Repository == repo && p.Target.GetDigest() == digest
			if isSameImage && !slices.Contains(out, p.From) {
				out = append(out, p.From)
			}
		}
	}
	return out
}

// Of returns the promotions from or into the given repositories: first those of archived rollouts, oldest
// first, and then the others. A promotion counts only while some group still has its image in the destination
// repository.
func (x *Promotions) Of(snap *catalog.Snapshot, repos map[string]bool) (out []Promotion) {
	x.mu.Lock()
	defer x.mu.Unlock()

	x.update(snap)
	out = x.archivedOf(repos)

	// The index has only the archived rollouts, so search the other rollouts one by one.
	for _, r := range snap.Rollouts() {
		for _, p := range promotionsOf(r) {
			if repos[p.From.Repository] || repos[p.To.Repository] {
				out = append(out, p)
			}
		}
	}

	return withoutGoneImages(snap, out)
}

// archivedOf returns the promotions of archived rollouts from or into the given repositories, oldest first. x.mu
// must be held.
func (x *Promotions) archivedOf(repos map[string]bool) (out []Promotion) {
	for repo := range repos {
		for _, p := range x.byRepository[repo] {
			// If both repositories of a promotion are in repos, take it only once, from its destination.
			isTakenAtDestination := repo != p.To.Repository && repos[p.To.Repository]
			if !isTakenAtDestination {
				out = append(out, p)
			}
		}
	}

	slices.SortStableFunc(out, func(a, b Promotion) int {
		return cmp.Or(a.Started.Compare(b.Started), strings.Compare(a.Rollout, b.Rollout))
	})
	return out
}

// withoutGoneImages removes the promotions whose image is no longer in the destination repository. It modifies the
// list.
func withoutGoneImages(snap *catalog.Snapshot, list []Promotion) []Promotion {
	imagesByRepository := map[string]map[string]bool{}
	for _, p := range list {
		if imagesByRepository[p.To.Repository] == nil {
			imagesByRepository[p.To.Repository] = imagesOf(snap, p.To.Repository)
		}
	}
	return slices.DeleteFunc(list, func(p Promotion) bool { return !imagesByRepository[p.To.Repository][p.Target.GetDigest()] })
}

// update brings the index up to date with the archived rollouts of a snapshot. It decodes only the rollouts that
// were archived since the last call. x.mu must be held.
func (x *Promotions) update(snap *catalog.Snapshot) {
	archived := snap.Archived()
	if isSameArchive(archived, x.archived) {
		return
	}

	decodedBefore := x.byRollout
	x.archived = archived
	x.byRollout = make(map[string][]Promotion, len(archived))
	x.byRepository = map[string][]Promotion{}
	x.sources = map[image][]catalog.Ref{}
	for _, a := range archived {
		promotions, ok := decodedBefore[a.GetId()]
		if !ok {
			promotions = decodePromotions(a)
		}

		x.byRollout[a.GetId()] = promotions
		for _, p := range promotions {
			x.addArchived(p)
		}
	}
}

// isSameArchive reports whether two lists of archived rollouts are the very same slice. The catalog never modifies
// such a list in place, so nothing has changed then.
func isSameArchive(a, b []*catalogv1.ArchivedRollout) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0]
}

// decodePromotions returns the promotions of an archived rollout, or none if it can't be decoded.
func decodePromotions(a *catalogv1.ArchivedRollout) []Promotion {
	r, err := catalog.Outline(a)
	if err != nil {
		return nil // "fanoutctl rollout list --all" reports the error.
	}
	return promotionsOf(r)
}

// addArchived adds a promotion of an archived rollout to x.byRepository and x.sources. x.mu must be held.
func (x *Promotions) addArchived(p Promotion) {
	p.Archived = true
	x.byRepository[p.From.Repository] = append(x.byRepository[p.From.Repository], p)
	x.byRepository[p.To.Repository] = append(x.byRepository[p.To.Repository], p)

	to := image{repository: p.To.Repository, digest: p.Target.GetDigest()}
	if !slices.Contains(x.sources[to], p.From) {
		x.sources[to] = append(x.sources[to], p.From)
	}
}

// promotionsOf returns the items of a rollout whose image comes from another repository.
func promotionsOf(r *catalogv1.Rollout) (out []Promotion) {
	for _, item := range r.GetItems() {
		if item.GetSourceRepository() != "" && item.GetSourceRepository() != item.GetRepository() {
			out = append(out, Promotion{
				Rollout: r.GetId(),
				Started: r.GetStarted().AsTime(),
				Target:  item.GetTarget(),
				From:    catalog.Ref{Repository: item.GetSourceRepository(), Tag: item.GetSourceTag()},
				To:      catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()},
			})
		}
	}
	return out
}

// imagesOf returns the set of digests that some group should serve in a repository, or gets from a running
// rollout.
func imagesOf(snap *catalog.Snapshot, repo string) map[string]bool {
	out := map[string]bool{}
	for rec := range snap.Repository(repo) {
		for _, t := range catalog.Content(rec) {
			out[t.Descriptor.GetDigest()] = true
		}
	}
	return out
}
