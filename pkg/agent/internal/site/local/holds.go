package local

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// A hold is a tag that keeps an image from garbage collection. Its place is registry.HeldRepository, where it is called
// private, or else the image's own repository. While it moves, it is in both.

// Prefixes of the keys in the store for the holds of this site. The repository, "@" and the digest follow.
const (
	holdKeys    = "hold/"
	privateKeys = "hold-private/"
)

// immutableHold is the value in the store of a hold that a rule of the registry keeps from being released.
const immutableHold = "immutable"

// The values in the store of a private hold.
const (
	holdBegun    = "begun"    // the registry may have parts of it
	holdPut      = "put"      // the registry has accepted its tag
	holdVerified = "verified" // it was read back, and can replace a hold in the image's repository
)

// HoldTag returns the tag that holds a digest in its own repository.
func HoldTag(digest string) string {
	return registry.HoldPrefix + strings.TrimPrefix(digest, "sha256:")[:12]
}

// HoldRef returns the tag of a hold in a place. A private one is the digest, a dot, and a hash of the repository.
func HoldRef(place, repo, digest string) catalog.Ref {
	if place == repo {
		return catalog.Ref{Repository: repo, Tag: HoldTag(digest)}
	}
	return catalog.Ref{Repository: place, Tag: digests.Hex(digest) + "." + digests.Hex(registry.DigestOf([]byte(repo)))[:12]}
}

// HeldDigest returns the digest that a private hold names; "" for other tags.
func HeldDigest(tag string) string {
	if hex, _, ok := strings.Cut(tag, "."); ok && registry.ValidDigest("sha256:"+hex) {
		return "sha256:" + hex
	}
	return ""
}

func holdKey(place, repo, digest string) string {
	if place == repo {
		return holdKeys + repo + "@" + digest
	}
	return privateKeys + repo + "@" + digest
}

// holdState returns what the store has of a hold in a place; "" if there is none.
func (r *Registry) holdState(place, repo, digest string) (string, error) {
	value, err := r.Store.Value(holdKey(place, repo, digest))
	if errors.Is(err, store.ErrNotFound) {
		return "", nil
	}
	return string(value), err
}

// Hold keeps a manifest and everything under it in this site's registry, whatever its other tags show, until
// a sweep finds that nothing needs it. It does nothing if the registry does not have the manifest.
func (r *Registry) Hold(ctx context.Context, repo, digest string) error {
	if digest == "" {
		return nil
	}
	m, err := r.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrPullRule) {
		kept, keptErr := r.Store.Manifest(digest)
		if errors.Is(keptErr, store.ErrNotFound) {
			r.Logger.Warn("content is not held, since a rule of the registry forbids to pull it", "repository", repo, "digest", digest)
			return nil // the rule must not stop a vulnerable image from being replaced
		}
		m, err = registry.Manifest(kept), keptErr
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
	place, err := r.PlaceFor(ctx, repo, digest)
	if err != nil {
		return err
	}
	if place != repo {
		if r.PlaceOf(repo, digest) == place {
			if now, err := r.Observe(ctx, HoldRef(place, repo, digest)); err != nil || now == digest {
				return err
			}
		}
		if _, err := r.holdPrivately(ctx, repo, digest); err == nil || isTemporary(err) {
			return err
		}
	}
	return r.TagHold(ctx, repo, repo, digest, m)
}

// BeginHold stores a hold before anything is put for it, so that nothing is left behind after a crash.
func (r *Registry) BeginHold(place, repo, digest string) error {
	value := holdBegun
	if place == repo {
		value = time.Now().UTC().Format(time.RFC3339)
	} else if state, err := r.holdState(place, repo, digest); state != "" || err != nil {
		return err
	}
	return r.Store.PutValue(holdKey(place, repo, digest), []byte(value))
}

// TagHold puts the hold of a manifest in a place that has everything under it.
func (r *Registry) TagHold(ctx context.Context, place, repo, digest string, m registry.Manifest) error {
	if place != repo {
		if err := r.private.tags.Lock(ctx); err != nil {
			return err
		}
		defer r.private.tags.Unlock()
		r.private.puts++
	}
	if err := r.BeginHold(place, repo, digest); err != nil {
		return err
	}
	if err := r.PutManifest(ctx, place, HoldRef(place, repo, digest).Tag, m); err != nil {
		return fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}
	if place == repo {
		return nil
	}
	return r.NotePrivateHold(repo, digest)
}

// NotePrivateHold stores that the registry has a private hold.
func (r *Registry) NotePrivateHold(repo, digest string) error {
	return r.Store.PutValue(holdKey(registry.HeldRepository, repo, digest), []byte(holdPut))
}

// PlaceOf returns the repository in which to look for an image that may be held.
func (r *Registry) PlaceOf(repo, digest string) string {
	if r != nil {
		if state, _ := r.holdState(registry.HeldRepository, repo, digest); state == holdPut || state == holdVerified {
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

// HasHoldIn reports whether this site has put the hold of a digest in a place, as far as the store knows.
func (r *Registry) HasHoldIn(place, repo, digest string) (bool, error) {
	state, err := r.holdState(place, repo, digest)
	return state != "" && state != holdBegun, err
}

// HoldsAll reports whether a digest is held in a place with everything under it, as far as the store knows. A delivery
// puts the hold last.
func (r *Registry) HoldsAll(place, repo, digest string) (bool, error) {
	if held, err := r.HasHoldIn(place, repo, digest); !held {
		return false, err
	}
	return r.Store.MayHold(place, digest)
}

// Holds returns the holds of this site as "repository@digest", each with whether it is immutable.
func (r *Registry) Holds() (map[string]bool, error) {
	holds, err := r.HoldsInRepositories()
	private, privateErr := r.Store.Values(privateKeys)
	for key := range private {
		if _, both := holds[key]; !both {
			holds[key] = false
		}
	}
	return holds, errors.Join(err, privateErr)
}

// HoldsInRepositories is Holds without the private ones.
func (r *Registry) HoldsInRepositories() (map[string]bool, error) {
	stored, err := r.Store.Values(holdKeys)
	holds := make(map[string]bool, len(stored))
	for key, value := range stored {
		holds[key] = string(value) == immutableHold
	}
	return holds, err
}

func (r *Registry) releaseInRepository(ctx context.Context, repo, digest string) error {
	if err := r.DeleteTag(ctx, r.Tenant(repo), HoldTag(digest)); unlessMissing(err) != nil {
		return err
	}
	return r.ForgetHold(repo, digest)
}

// ForgetHold stores that a repository no longer has the hold of a digest. A private hold stays known.
func (r *Registry) ForgetHold(repo, digest string) error {
	return r.Store.PutValue(holdKey(repo, repo, digest), nil)
}

// NoteImmutableHold stores that a rule of the registry keeps a hold from being released.
func (r *Registry) NoteImmutableHold(repo, digest string) error {
	return r.Store.PutValue(holdKey(repo, repo, digest), []byte(immutableHold))
}

func unlessMissing(err error) error {
	if errors.Is(err, registry.ErrNotFound) {
		return nil
	}
	return err
}
