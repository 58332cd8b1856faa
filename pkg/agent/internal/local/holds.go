package local

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// holdKeys is the prefix of the keys in the store for the holds of this site. The repository, "@" and the
// digest follow.
const holdKeys = "hold/"

// HoldTag returns the tag that keeps a digest from garbage collection.
func HoldTag(digest string) string {
	return registry.HoldPrefix + strings.TrimPrefix(digest, "sha256:")[:12]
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

// PutHold puts the hold of a manifest. The store has it first, so that no hold is left behind after a crash.
func (r *Registry) PutHold(ctx context.Context, repo, digest string, m registry.Manifest) error {
	if err := r.Store.PutValue(holdKeys+repo+"@"+digest, []byte(time.Now().UTC().Format(time.RFC3339))); err != nil {
		return err
	}
	if err := r.PutManifest(ctx, repo, HoldTag(digest), m); err != nil {
		return fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}
	return nil
}

// HasHold reports whether this site holds a digest, as far as the store knows.
func (r *Registry) HasHold(repo, digest string) (bool, error) {
	_, err := r.Store.Value(holdKeys + repo + "@" + digest)
	if errors.Is(err, store.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// immutableHold is the value in the store of a hold that a rule of the registry keeps from being released.
const immutableHold = "immutable"

// Holds returns the holds of this site as "repository@digest", each with whether it is immutable.
func (r *Registry) Holds() (map[string]bool, error) {
	stored, err := r.Store.Values(holdKeys)
	holds := make(map[string]bool, len(stored))
	for key, value := range stored {
		holds[key] = string(value) == immutableHold
	}
	return holds, err
}

// ReleaseHold removes the hold of a digest, wherever it is. It is no error if there is none. It also works in shadow
// mode: what Harbor has again, it would copy to other registries.
func (r *Registry) ReleaseHold(ctx context.Context, repo, digest string) error {
	err := r.DeleteTag(registry.ForCleanup(ctx), r.Tenant(repo), HoldTag(digest))
	if err != nil && !errors.Is(err, registry.ErrNotFound) {
		return err
	}
	return r.ForgetHold(repo, digest)
}

// ForgetHold stores that the registry no longer has a hold.
func (r *Registry) ForgetHold(repo, digest string) error {
	return r.Store.PutValue(holdKeys+repo+"@"+digest, nil)
}

// NoteImmutableHold stores that a rule of the registry keeps a hold from being released.
func (r *Registry) NoteImmutableHold(repo, digest string) error {
	return r.Store.PutValue(holdKeys+repo+"@"+digest, []byte(immutableHold))
}

// HoldsAll reports whether a digest is held with everything under it, as far as the store knows. A delivery puts
// the hold last.
func (r *Registry) HoldsAll(repo, digest string) (bool, error) {
	if held, err := r.HasHold(repo, digest); !held {
		return false, err
	}
	return r.Store.MayHold(repo, digest)
}
