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

// A hold is a tag that keeps an image from garbage collection. Its location is registry.HeldRepository, where it is called
// private, or else the image's own repository. While it moves, it is in both.

// Prefixes of the keys in the store for the holds of this site. The repository, "@" and the digest follow.
const (
	holdKeys    = "hold/"
	privateKeys = "hold-private/"
)

// HoldState is what the store has of a hold. For one in the image's repository, a time stands for HoldPut.
type HoldState string

// The states.
const (
	HoldAbsent    HoldState = ""
	HoldBegun     HoldState = "begun"     // the registry may have parts of it: see also HoldBlobs
	HoldPut       HoldState = "put"       // the registry has accepted its tag
	holdVerified  HoldState = "verified"  // it was read back, and can replace a hold in the image's repository
	HoldImmutable HoldState = "immutable" // a rule of the registry keeps it from being released
)

// HoldTag returns the tag that holds a digest in its own repository.
func HoldTag(digest string) string {
	return registry.HoldPrefix + strings.TrimPrefix(digest, "sha256:")[:12]
}

// HoldRef returns the tag of a hold in a location. A private one is the digest, a dot, and a hash of the repository.
func HoldRef(location, repo, digest string) catalog.Ref {
	if location == repo {
		return catalog.Ref{Repository: repo, Tag: HoldTag(digest)}
	}
	return catalog.Ref{Repository: location, Tag: digests.Hex(digest) + "." + digests.Hex(registry.DigestOf([]byte(repo)))[:12]}
}

// HeldDigest returns the digest that a private hold names; "" for other tags.
func HeldDigest(tag string) string {
	if hex, _, ok := strings.Cut(tag, "."); ok && registry.ValidDigest("sha256:"+hex) {
		return "sha256:" + hex
	}
	return ""
}

func holdKey(location, repo, digest string) string {
	if location == repo {
		return holdKeys + repo + "@" + digest
	}
	return privateKeys + repo + "@" + digest
}

// holdState returns what the store has of a hold in a location; "" if there is none.
func (r *Registry) holdState(location, repo, digest string) (HoldState, error) {
	value, err := r.Store.Value(holdKey(location, repo, digest))
	if errors.Is(err, store.ErrNotFound) {
		return "", nil
	}
	return HoldState(value), err
}

// Hold keeps a manifest and everything under it in this site's registry, whatever its other tags show, until
// a sweep finds that nothing needs it. It does nothing if the registry does not have the manifest.
func (r *Registry) Hold(ctx context.Context, repo, digest string) error {
	if digest == "" {
		return nil
	}
	m, err := r.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrPullRule) {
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

// PutHold puts the hold of a manifest that its repository has with everything under it.
func (r *Registry) PutHold(ctx context.Context, repo, digest string, m registry.Manifest) error {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil {
		return err
	}
	if location != repo {
		if r.LocationOf(repo, digest) == location {
			if served, err := r.Observe(ctx, HoldRef(location, repo, digest)); err != nil || served == digest {
				return err
			}
		}
		if _, err := r.holdPrivately(ctx, repo, digest); err == nil || IsTemporary(err) {
			return err
		}
	}
	return r.TagHold(ctx, repo, repo, digest, m)
}

// BeginHold stores a hold before anything is put for it, so that nothing is left behind after a crash.
func (r *Registry) BeginHold(location, repo, digest string) error {
	value := HoldBegun
	if location == repo {
		value = HoldState(time.Now().UTC().Format(time.RFC3339))
	} else if state, err := r.holdState(location, repo, digest); state != "" || err != nil {
		return err
	}
	return r.setHoldState(location, repo, digest, value)
}

// TagHold puts the hold of a manifest in a location that has everything under it.
func (r *Registry) TagHold(ctx context.Context, location, repo, digest string, m registry.Manifest) error {
	if location != repo {
		if err := r.private.tagLock.Lock(ctx); err != nil {
			return err
		}
		defer r.private.tagLock.Unlock()
		r.private.putCount++
		if err := r.deleteBlobList(ctx, repo, digest); IsTemporary(err) { // only this tag leads to it
			return err
		}
	}
	if err := r.BeginHold(location, repo, digest); err != nil {
		return err
	}
	if err := r.PutManifest(ctx, location, HoldRef(location, repo, digest).Tag, m); err != nil {
		return fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}
	if location == repo {
		return nil
	}
	return r.setHoldState(location, repo, digest, HoldPut)
}

func (r *Registry) setHoldState(location, repo, digest string, state HoldState) error {
	return r.Store.PutValue(holdKey(location, repo, digest), []byte(state))
}

// AdoptHold stores a private hold that the registry lists.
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

// NoteLostHold stores that the registry no longer has the tag of a hold. Parts of a private one may be left.
func (r *Registry) NoteLostHold(location, repo, digest string) error {
	if location == repo {
		return r.Store.PutValue(holdKey(location, repo, digest), nil)
	}
	return r.setHoldState(location, repo, digest, HoldBegun)
}

// NoteImmutableHold stores that a rule of the registry keeps a complete hold from being released.
func (r *Registry) NoteImmutableHold(location, repo, digest string) error {
	if has, err := r.HasHoldIn(location, repo, digest); !has {
		return err
	}
	return r.setHoldState(location, repo, digest, HoldImmutable)
}

// Holds returns the private holds of this site, or the others, by "repository@digest".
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

// HasHoldTag reports whether a tag in a team's repository is a hold of this site.
func (r *Registry) HasHoldTag(ref catalog.Ref) bool {
	has, _ := r.Store.HasValues(holdKeys + ref.Repository + "@sha256:" + strings.TrimPrefix(ref.Tag, registry.HoldPrefix))
	return has
}

// LocationOf returns the repository in which to look for an image that may be held.
func (r *Registry) LocationOf(repo, digest string) string {
	if r != nil {
		if has, _ := r.HasHoldIn(registry.HeldRepository, repo, digest); has {
			return registry.HeldRepository
		}
	}
	return repo
}

// HasHold reports whether this site holds a digest, or has begun to, as far as the store knows.
func (r *Registry) HasHold(repo, digest string) (bool, error) {
	own, err := r.holdState(repo, repo, digest)
	private, privateErr := r.holdState(registry.HeldRepository, repo, digest)
	return own != "" || private != "", errors.Join(err, privateErr)
}

// HasHoldIn reports whether this site has put the hold of a digest in a location, as far as the store knows.
func (r *Registry) HasHoldIn(location, repo, digest string) (bool, error) {
	state, err := r.holdState(location, repo, digest)
	return state != "" && state != HoldBegun, err
}

// HasCompleteHold reports whether a digest is held in a location with everything under it, as far as the store knows. A delivery
// puts the hold last.
func (r *Registry) HasCompleteHold(location, repo, digest string) (bool, error) {
	if held, err := r.HasHoldIn(location, repo, digest); !held {
		return false, err
	}
	return r.Store.MayHold(location, digest)
}

func (r *Registry) releaseInRepository(ctx context.Context, repo, digest string) error {
	if err := r.DeleteTag(ctx, r.Tenant(repo), HoldTag(digest)); ignoreNotFound(err) != nil {
		return err
	}
	return r.NoteLostHold(repo, repo, digest)
}

func ignoreNotFound(err error) error {
	if errors.Is(err, registry.ErrNotFound) {
		return nil
	}
	return err
}
