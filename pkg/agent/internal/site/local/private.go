package local

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// privateCheckTTL is how long it is remembered whether the registry allows private holds.
const privateCheckTTL = 10 * time.Minute

// Reasons why holds are not private, besides the refusals of the registry.
var (
	ErrNoMount = errors.New("the registry does not mount blobs from other repositories")
	ErrPublic  = errors.New("its project is public")
)

// privateHolds has what is known about registry.HeldRepository.
type privateHolds struct {
	tagLock  wait.Lock // no tag is put there while manifests are deleted
	putCount int       // counts the tags that were put there, under that lock

	mu        sync.Mutex
	refusal   error // why the registry does not allow them; nil: it does
	checkedAt time.Time
	overQuota map[[2]string]error // by repository and digest: the holds that its quota has refused
}

// LocationFor returns the repository into which the hold of an image goes.
func (r *Registry) LocationFor(ctx context.Context, repo, digest string) (string, error) {
	if r.WantsPrivate == nil {
		return repo, nil
	}
	if wanted, err := r.WantsPrivate(repo, digest); !wanted || err != nil {
		return repo, err
	}
	if allowed, err := r.allowsPrivate(ctx); !allowed {
		return repo, err
	}
	return registry.HeldRepository, nil
}

// allowsPrivate reports whether the registry allows private holds. doctor reports why it does not.
func (r *Registry) allowsPrivate(ctx context.Context) (bool, error) {
	r.private.mu.Lock()
	refusal := r.private.refusal
	checkedAt := r.private.checkedAt
	r.private.mu.Unlock()
	if time.Since(checkedAt) >= privateCheckTTL {
		refusal = r.TryPrivateHolds(ctx)
		if IsTemporary(refusal) {
			return false, refusal
		}
	}
	return refusal == nil, nil
}

// IsPrivateUnsupported reports whether an error means that the registry can't keep anything private, whatever its settings: it
// does not mount, or does not say whether a project is public, as Harbor before 2.8.
func IsPrivateUnsupported(err error) bool {
	var registryErr *registry.Error
	return errors.Is(err, ErrNoMount) ||
		errors.Is(err, registry.ErrDenied) && errors.As(err, &registryErr) && registryErr.Operation() == registry.OpFindProject
}

// LocationAhead is LocationFor for an image that is delivered ahead of its tag. One that must stay private has no other location,
// unless its repository has it already, or the registry is never private. It tries again at once what the registry has
// refused.
func (r *Registry) LocationAhead(ctx context.Context, repo, digest string) (string, error) {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil || location != repo {
		return location, err
	}
	if needs, err := r.mustStayPrivate(ctx, repo, digest); !needs || err != nil {
		return repo, err
	}
	if r.LocationOf(repo, digest) != repo {
		return registry.HeldRepository, nil // it is there
	}
	if err = r.tryMount(ctx); IsPrivateUnsupported(err) {
		return repo, nil // doctor says that staged content can be pulled
	} else if err != nil && !IsTemporary(err) {
		err = &causes.PrivateError{Err: err}
	}
	return registry.HeldRepository, err
}

func (r *Registry) mustStayPrivate(ctx context.Context, repo, digest string) (bool, error) {
	if r.NeedsPrivate == nil {
		return false, nil
	}
	if needs, err := r.NeedsPrivate(repo, digest); !needs || err != nil {
		return false, err
	}
	_, err := r.Resolve(ctx, repo, digest)
	if IsTemporary(err) {
		return false, err
	}
	return err != nil && !errors.Is(err, registry.ErrPullRule), nil
}

// ShouldFallBack reports whether the hold of an image goes into its repository, since an error means that the registry refuses
// the private one. Otherwise it returns the error to report.
func (r *Registry) ShouldFallBack(ctx context.Context, repo, digest string, err error) (bool, error) {
	if errors.As(err, new(*causes.PrivateError)) || !r.noteRefusal(repo, digest, err) {
		return false, err
	}
	mustStayPrivate, checkErr := r.mustStayPrivate(ctx, repo, digest)
	return !mustStayPrivate && checkErr == nil, &causes.PrivateError{Err: err}
}

// OverQuota returns the refusal of a private hold that is still wanted, and for which the quota had no room; nil: none.
// The small blob of TryPrivateHolds does not show that.
func (r *Registry) OverQuota() (refusal error) {
	r.private.mu.Lock()
	defer r.private.mu.Unlock()
	maps.DeleteFunc(r.private.overQuota, func(image [2]string, err error) bool {
		repo := image[0]
		digest := image[1]
		held, _ := r.HasHoldIn(repo, repo, digest)
		needs, _ := r.NeedsPrivate(repo, digest)
		if r.LocationOf(repo, digest) != repo || !held && !needs {
			return true
		}
		refusal = err
		return false
	})
	return refusal
}

// TryPrivateHolds returns an error unless the registry allows private holds now.
func (r *Registry) TryPrivateHolds(ctx context.Context) error {
	err := r.tryMount(ctx)
	if !IsTemporary(err) {
		r.recordPrivateCheck(err)
	}
	return err
}

func (r *Registry) tryMount(ctx context.Context) error {
	if err := r.EnsureRepository(ctx, registry.HeldRepository); err != nil {
		return err
	}
	project, err := r.ProjectSettings(ctx, registry.HeldRepository)
	switch {
	case err != nil && !errors.Is(err, registry.ErrUnsupported):
		return err
	case project.Metadata["public"] == "true":
		return ErrPublic
	}
	if err := r.PutBlob(ctx, registry.MarkerRepository, EmptyLayer); err != nil {
		return err
	}
	return r.mount(ctx, registry.MarkerRepository, registry.HeldRepository,
		&registry.Descriptor{Digest: registry.DigestOf([]byte(EmptyLayer)), Size: int64(len(EmptyLayer))})
}

func (r *Registry) recordPrivateCheck(refusal error) {
	r.private.mu.Lock()
	defer r.private.mu.Unlock()
	if refusal != nil && r.private.refusal == nil {
		r.Logger.Warn("the registry refuses private holds", "repository", registry.HeldRepository, "error", refusal)
	}
	r.private.refusal = refusal
	r.private.checkedAt = time.Now()
}

// maxOverQuota bounds privateHolds.overQuota.
const maxOverQuota = 1000

// noteRefusal reports whether the error of a private hold means that the registry refuses them. Then it gets none for a
// while, except those that have no other location.
func (r *Registry) noteRefusal(repo, digest string, err error) bool {
	var registryErr *registry.Error
	if !errors.As(err, &registryErr) || registryErr.Repository != registry.HeldRepository || IsTemporary(registryErr) ||
		!errors.Is(registryErr, registry.ErrDenied) && !errors.Is(registryErr, registry.ErrUnauthorized) && !errors.Is(registryErr, registry.ErrNoRepository) {
		return false
	}
	r.recordPrivateCheck(registryErr)
	if errors.Is(registryErr, registry.ErrQuota) {
		r.private.mu.Lock()
		defer r.private.mu.Unlock()
		if r.private.overQuota == nil || len(r.private.overQuota) >= maxOverQuota {
			r.private.overQuota = map[[2]string]error{}
		}
		r.private.overQuota[[2]string{repo, digest}] = registryErr
	}
	return true
}

// IsTemporary reports whether an error says nothing about what the registry allows.
func IsTemporary(err error) bool {
	var registryErr *registry.Error
	return errors.Is(err, registry.ErrUnavailable) || errors.Is(err, registry.ErrTooMany) || errors.Is(err, registry.ErrReadOnly) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || errors.As(err, &registryErr) && !registryErr.NextLogin.IsZero()
}

// holdPrivately puts the private hold of an image that its repository has, and returns what it consists of.
func (r *Registry) holdPrivately(ctx context.Context, repo, digest string) (parts imageParts, err error) {
	defer func() { r.noteRefusal(repo, digest, err) }()
	const location = registry.HeldRepository
	if err := r.BeginHold(location, repo, digest); err != nil {
		return parts, err
	}
	parts, err = r.copyImage(ctx, repo, location, digest)
	// A purge may have ended the hold meanwhile. Only the store leads to what was copied after that.
	if err := r.BeginHold(location, repo, digest); err != nil {
		return parts, err
	}
	if err != nil {
		return parts, fmt.Errorf("hold %s@%s: %w", repo, digest, err)
	}
	m, err := r.manifestGetter(repo)(ctx, digest)
	if err != nil {
		return parts, err
	}
	return parts, r.TagHold(ctx, location, repo, digest, m)
}

// MoveHold replaces the hold in an image's repository by a private one, if it should be private. The old one goes only
// after the registry has shown all of the new one.
func (r *Registry) MoveHold(ctx context.Context, repo, digest string) error {
	if copied, err := r.CopyHold(ctx, repo, digest); !copied {
		return err
	}
	return r.releaseInRepository(ctx, repo, digest)
}

// CopyHold is the first step of MoveHold. It reports whether the registry shows all of the private hold.
func (r *Registry) CopyHold(ctx context.Context, repo, digest string) (bool, error) {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil || location == repo {
		return false, err
	}
	state, err := r.holdState(location, repo, digest)
	if err != nil {
		return false, err
	}
	if state != holdVerified {
		parts, err := r.holdPrivately(ctx, repo, digest)
		if err == nil {
			err = r.verifyParts(ctx, location, parts)
		}
		if err == nil {
			err = r.setHoldState(location, repo, digest, holdVerified)
		}
		if err != nil {
			return false, err
		}
	}
	if served, err := r.Observe(ctx, HoldRef(location, repo, digest)); err != nil || served != digest {
		return false, errors.Join(err, r.NoteLostHold(location, repo, digest))
	}
	return true, nil
}

// Restore puts a privately held image back into its repository, without a tag.
func (r *Registry) Restore(ctx context.Context, repo, digest string) error {
	location := r.LocationOf(repo, digest)
	if location == repo {
		return nil
	}
	_, err := r.copyImage(ctx, location, repo, digest)
	if errors.Is(err, ErrNoMount) {
		return nil // the hold has lost a part, which the repository may still have
	}
	return ignoreNotFound(err)
}

// HasPrivateHolds reports whether content of a repository may be in registry.HeldRepository.
func (r *Registry) HasPrivateHolds(repo string) bool {
	has, _ := r.Store.HasValues(privateKeys + repo + "@")
	return has
}

// HasHolds reports whether this site holds any content of a repository.
func (r *Registry) HasHolds(repo string) bool {
	has, _ := r.Store.HasValues(holdKeys + repo + "@")
	return has || r.HasPrivateHolds(repo)
}

// MayBeHeld reports whether an error means that a repository lacks content that a private hold may have.
func (r *Registry) MayBeHeld(repo string, err error) bool {
	return (errors.Is(err, registry.ErrNotFound) || errors.Is(err, registry.ErrUnauthorized)) && r.HasPrivateHolds(repo)
}

// PrivateTags returns the tags of registry.HeldRepository.
func (r *Registry) PrivateTags(ctx context.Context) (map[string]bool, error) {
	tags := map[string]bool{}
	for tag, err := range r.Tags(ctx, registry.HeldRepository) {
		if err != nil {
			return tags, ignoreNotFound(err)
		}
		tags[tag] = true
	}
	return tags, nil
}

// HoldsFor returns the digests of the Holds of one repository.
func (r *Registry) HoldsFor(repo string) (map[string]bool, error) {
	holds := map[string]bool{}
	for _, prefix := range []string{holdKeys, privateKeys} {
		stored, err := r.Store.Values(prefix + repo + "@")
		if err != nil {
			return nil, err
		}
		for digest := range stored {
			holds[digest] = true
		}
	}
	return holds, nil
}
