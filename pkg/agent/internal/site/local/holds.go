package local

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A hold is an extra tag that protects an image from the registry's garbage collection. The repository that
// has this tag is the hold's location. There are two:
//
//   - A private hold is in registry.HeldRepository, fanout's own repository, together with a copy of the image.
//   - Any other hold is in the image's own repository.
//
// While a hold is being moved, it exists in both locations. The agent's store has a record of each hold that
// this site has put.

// These are the prefixes of the store's keys for holds in the image's repository and for private holds.
// "repository@digest" follows the prefix.
const (
	holdKeys    = "hold/"
	privateKeys = "hold-private/"
)

// holdHexDigits is the number of hex digits to which a hash is shortened in the tag of a hold.
const holdHexDigits = 12

// HoldState is the state of a hold, as recorded in the store. A private hold goes from HoldBegun to HoldPut,
// and to holdVerified if it is to replace another hold.
//
// A hold in the image's own repository has no such steps. Its state is usually none of the constants, but the time at
// which it was recorded. Such a timestamp means the same as HoldPut.
type HoldState string

const (
	// HoldAbsent means that the store has no record of the hold.
	HoldAbsent HoldState = ""
	// HoldBegun means that the registry may have parts of a private hold, for example only the blobs of the
	// image.
	HoldBegun HoldState = "begun"
	// HoldPut means that the registry has accepted the hold's tag.
	HoldPut HoldState = "put"
	// holdVerified means that all parts of a private hold were read back, so it can replace a hold in the image's
	// repository.
	holdVerified HoldState = "verified"
	// HoldImmutable means that a rule of the registry prevents the deletion of the hold's tag.
	HoldImmutable HoldState = "immutable"
)

// isPrivateLocation reports whether a hold in location is private. repo is the image's own repository.
func isPrivateLocation(location, repo string) bool {
	return location != repo
}

// HoldTag returns the tag of a hold in the image's own repository.
func HoldTag(digest string) string {
	return registry.HoldPrefix + strings.TrimPrefix(digest, "sha256:")[:holdHexDigits]
}

// HoldRef returns the ref of a hold in a location. The tag of a private hold consists of the hex digits of the
// digest, a dot, and a hash of the name of the image's repository.
func HoldRef(location, repo, digest string) catalog.Ref {
	if !isPrivateLocation(location, repo) {
		return catalog.Ref{Repository: repo, Tag: HoldTag(digest)}
	}
	repoHash := digests.Hex(registry.DigestOf([]byte(repo)))[:holdHexDigits]
	return catalog.Ref{Repository: location, Tag: digests.Hex(digest) + "." + repoHash}
}

// HeldDigest returns the digest that the tag of a private hold contains. It returns "" for any other tag.
func HeldDigest(tag string) string {
	if hex, _, ok := strings.Cut(tag, "."); ok && registry.ValidDigest("sha256:"+hex) {
		return "sha256:" + hex
	}
	return ""
}

// holdKey returns the key under which the store records a hold.
func holdKey(location, repo, digest string) string {
	if isPrivateLocation(location, repo) {
		return privateKeys + repo + "@" + digest
	}
	return holdKeys + repo + "@" + digest
}

// holdState returns the recorded state of a hold in a location. It returns HoldAbsent if there is no record.
func (r *Registry) holdState(location, repo, digest string) (HoldState, error) {
	value, err := r.Store.Value(holdKey(location, repo, digest))
	if errors.Is(err, store.ErrNotFound) {
		return HoldAbsent, nil
	}
	return HoldState(value), err
}

// Hold protects a manifest and all content that it refers to from garbage collection, whatever happens to its
// other tags. The hold stays until a sweep finds that nothing needs it. Hold does nothing in these cases:
//
//   - digest is empty.
//   - The registry does not have the manifest.
//   - A rule forbids pulling the manifest, and the store's cache does not have it.
func (r *Registry) Hold(ctx context.Context, repo, digest string) error {
	if digest == "" {
		return nil
	}

	m, err := r.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrPullRule) {
		// The registry refuses to serve the manifest, but the store's cache may have it.
		cached, cacheErr := r.Store.Manifest(digest)
		if errors.Is(cacheErr, store.ErrNotFound) {
			r.Logger.Warn("content is not held, since a rule of the registry forbids to pull it", "repository", repo, "digest", digest)
			return nil // the rule must not stop a vulnerable image from being replaced
		}
		m = registry.Manifest(cached)
		err = cacheErr
	}
	if errors.Is(err, registry.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}

	return r.PutHold(ctx, repo, digest, m)
}

// PutHold puts a hold on a manifest. The repository must have the manifest and all content that it refers to.
// The hold is private if LocationFor chooses that, and the registry does not refuse it.
func (r *Registry) PutHold(ctx context.Context, repo, digest string, m registry.Manifest) error {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil {
		return err
	}

	if !isPrivateLocation(location, repo) {
		return r.TagHold(ctx, location, repo, digest, m)
	}

	if isRecorded := r.LocationOf(repo, digest) == location; isRecorded {
		served, err := r.Observe(ctx, HoldRef(location, repo, digest))
		if err != nil {
			return err
		}
		if served == digest {
			return nil // the registry still has the hold's tag
		}
	}

	_, err = r.holdPrivately(ctx, repo, digest)
	if err != nil && !IsTemporary(err) {
		// A retry would fail too, so fall back to a hold in the image's own repository.
		return r.TagHold(ctx, repo /* location */, repo, digest, m)
	}
	return err
}

// BeginHold records a hold in the store. Call it before writing anything to the registry for the hold, so that
// the agent can find all of that content after a crash.
//
// A hold in the image's own repository is recorded as the current time, which counts as HoldPut. A private
// hold is recorded as HoldBegun, unless it already has a record.
func (r *Registry) BeginHold(location, repo, digest string) error {
	if !isPrivateLocation(location, repo) {
		return r.setHoldState(location, repo, digest, HoldState(time.Now().UTC().Format(time.RFC3339)))
	}

	if state, err := r.holdState(location, repo, digest); state != HoldAbsent || err != nil {
		return err
	}
	return r.setHoldState(location, repo, digest, HoldBegun)
}

// TagHold puts the tag of a hold on a manifest, and records the hold. The location must already have all
// content that the manifest refers to.
func (r *Registry) TagHold(ctx context.Context, location, repo, digest string, m registry.Manifest) error {
	if !isPrivateLocation(location, repo) {
		return r.beginAndTag(ctx, location, repo, digest, m)
	}

	// A Releaser, which deletes private holds, takes the same lock. putCount tells it that its list of tags is
	// out of date.
	if err := r.private.tagLock.Lock(ctx); err != nil {
		return err
	}
	defer r.private.tagLock.Unlock()
	r.private.putCount++

	// The tag may point to a blob list, a placeholder manifest with which HoldBlobs protects the image's
	// blobs. Nothing could find that list after the tag has moved, so delete it first.
	if err := r.deleteBlobList(ctx, repo, digest); IsTemporary(err) {
		return err
	}

	if err := r.beginAndTag(ctx, location, repo, digest, m); err != nil {
		return err
	}
	return r.setHoldState(location, repo, digest, HoldPut)
}

// beginAndTag records a hold with BeginHold, and then puts its tag into the registry.
func (r *Registry) beginAndTag(ctx context.Context, location, repo, digest string, m registry.Manifest) error {
	if err := r.BeginHold(location, repo, digest); err != nil {
		return err
	}
	if err := r.PutManifest(ctx, location, HoldRef(location, repo, digest).Tag, m); err != nil {
		return fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}
	return nil
}

func (r *Registry) setHoldState(location, repo, digest string, state HoldState) error {
	return r.Store.PutValue(holdKey(location, repo, digest), []byte(state))
}

// AdoptHold records a private hold whose tag was found in the registry. The hold counts as put if the tag
// points to the image, and otherwise as begun.
func (r *Registry) AdoptHold(ctx context.Context, repo, digest string) error {
	const location = registry.HeldRepository
	served, err := r.Observe(ctx, HoldRef(location, repo, digest))
	if err != nil {
		return err
	}
	if served != digest {
		return r.BeginHold(location, repo, digest)
	}
	return r.setHoldState(location, repo, digest, HoldPut)
}

// NoteLostHold records that the registry no longer has the tag of a hold. A private hold goes back to
// HoldBegun, because parts of it may be left. The record of any other hold is removed.
func (r *Registry) NoteLostHold(location, repo, digest string) error {
	if isPrivateLocation(location, repo) {
		return r.setHoldState(location, repo, digest, HoldBegun)
	}
	return r.Store.PutValue(holdKey(location, repo, digest), nil /* deletes the key */)
}

// NoteImmutableHold records that a rule of the registry prevents the deletion of a hold's tag. It does nothing
// unless the hold has been put.
func (r *Registry) NoteImmutableHold(location, repo, digest string) error {
	if has, err := r.HasHoldIn(location, repo, digest); !has {
		return err
	}
	return r.setHoldState(location, repo, digest, HoldImmutable)
}

// Holds returns the recorded states of this site's holds, keyed by "repository@digest". It returns the private
// holds if private is true, and otherwise the holds in the images' own repositories.
func (r *Registry) Holds(private bool) (map[string]HoldState, error) {
	prefix := holdKeys
	if private {
		prefix = privateKeys
	}

	stored, err := r.Store.Values(prefix)
	holds := make(map[string]HoldState, len(stored))
	for key, value := range stored {
		holds[key] = HoldState(value)
	}
	return holds, err
}

// HasHoldTag reports whether a hold tag in an image's own repository belongs to a hold that this site has
// recorded.
func (r *Registry) HasHoldTag(ref catalog.Ref) bool {
	shortHex := strings.TrimPrefix(ref.Tag, registry.HoldPrefix)
	has, _ := r.Store.HasValues(holdKeys + ref.Repository + "@sha256:" + shortHex)
	return has
}

// LocationOf returns the repository in which to look for an image: registry.HeldRepository if the image has a
// private hold, and otherwise repo. It may be called on a nil Registry.
func (r *Registry) LocationOf(repo, digest string) string {
	if r != nil {
		if has, _ := r.HasHoldIn(registry.HeldRepository, repo, digest); has {
			return registry.HeldRepository
		}
	}
	return repo
}

// HasHold reports whether the store records a hold of a digest in either location, including a hold that is
// only begun.
func (r *Registry) HasHold(repo, digest string) (bool, error) {
	inRepo, err := r.holdState(repo /* location */, repo, digest)
	private, privateErr := r.holdState(registry.HeldRepository, repo, digest)
	return inRepo != HoldAbsent || private != HoldAbsent, errors.Join(err, privateErr)
}

// HasImage asks the registry whether it has an image of a repository: with or without a tag, or under a private hold.
// It does not use the store, so the result is also right after the agent has lost its data.
func (r *Registry) HasImage(ctx context.Context, repo, digest string) (bool, error) {
	if found, err := r.hasManifestNow(ctx, repo, digest); found || err != nil {
		return found, err
	}

	hold := HoldRef(registry.HeldRepository, repo, digest)
	found, err := r.hasManifestNow(ctx, hold.Repository, hold.Tag)
	if refusal, ok := errors.AsType[*registry.Error](err); ok && refusesPrivateHolds(refusal) {
		return false, nil // This site keeps its holds in the images' own repositories.
	}
	return found, err
}

// hasManifestNow asks the registry for a tag or a digest. If a rule refuses the pull, the manifest exists.
func (r *Registry) hasManifestNow(ctx context.Context, repo, reference string) (bool, error) {
	_, err := r.Resolve(ctx, repo, reference)
	switch {
	case err == nil, errors.Is(err, registry.ErrPullRule):
		return true, nil
	case errors.Is(err, registry.ErrNotFound), IsClosed(err):
		return false, nil
	}
	return false, err
}

// HasHoldIn reports whether the store records that the hold of a digest has been put in a location. A hold
// that is only begun does not count.
func (r *Registry) HasHoldIn(location, repo, digest string) (bool, error) {
	state, err := r.holdState(location, repo, digest)
	return state != HoldAbsent && state != HoldBegun, err
}

// HasCompleteHold reports whether, according to the store, a location has the hold of a digest and all of the
// image's content. It checks only the hold and the top manifest, because a delivery puts the hold last.
func (r *Registry) HasCompleteHold(location, repo, digest string) (bool, error) {
	if held, err := r.HasHoldIn(location, repo, digest); !held {
		return false, err
	}
	// MayHold reports whether the store's records show the manifest in that repository.
	return r.Store.MayHold(location, digest)
}

// releaseInRepository deletes the hold tag in an image's own repository, and the record of that hold.
func (r *Registry) releaseInRepository(ctx context.Context, repo, digest string) error {
	// Two repositories of the catalog can map to the same name in the registry, and only one of them, the tenant,
	// may use that name. So delete the tag through the tenant, which is usually repo itself.
	if err := r.DeleteTag(ctx, r.Tenant(repo), HoldTag(digest)); ignoreNotFound(err) != nil {
		return err
	}
	return r.NoteLostHold(repo /* location */, repo, digest)
}

// ignoreNotFound returns nil if err is registry.ErrNotFound, and otherwise err.
func ignoreNotFound(err error) error {
	if errors.Is(err, registry.ErrNotFound) {
		return nil
	}
	return err
}
