package local

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// This file manages private holds. A hold is a tag that protects an image from garbage collection. A private
// hold is in registry.HeldRepository, whose project must not be public, together with a copy of the image.
// That keeps an image out of its own repository, from which clients pull, for example while it is staged for a
// rollout.
//
// The location of a hold is the repository that has its tag. There are two degrees of privacy, which matter if
// the registry refuses private holds:
//
//   - The hold should be private (Registry.WantsPrivate): it falls back to the image's own repository.
//   - The image must stay private (Registry.NeedsPrivate): its delivery fails with a *causes.PrivateError.
//
// LocationFor chooses the location of a new hold, LocationAhead also enforces the second degree, and LocationOf
// returns the location that the store has recorded.

// privateCheckTTL is how long the agent remembers whether the registry allows private holds.
const privateCheckTTL = 10 * time.Minute

// These errors are reasons why holds can't be private. The other reasons are refusals by the registry.
var (
	ErrNoMount = errors.New("the registry does not mount blobs from other repositories")
	ErrPublic  = errors.New("its project is public")
)

// privateHolds is the agent's in-memory state for registry.HeldRepository.
type privateHolds struct {
	// tagLock ensures that no tag is put in the repository while manifests are being deleted there.
	tagLock wait.Lock
	// putCount counts the tags that were put, so that a Releaser notices when its list of tags is outdated. It
	// is guarded by tagLock.
	putCount int

	mu sync.Mutex // guards the fields below
	// refusal is the reason why the registry does not allow private holds. It is nil if the registry allows them.
	refusal error
	// checkedAt is the time at which refusal was last set.
	checkedAt time.Time
	// overQuota has the errors of the holds that the registry's quota has refused.
	overQuota map[imageKey]error
}

// imageKey identifies an image in its own repository.
type imageKey struct{ repo, digest string }

// isHeldPrivately reports whether the store records that the private hold of an image has been put.
func (r *Registry) isHeldPrivately(repo, digest string) bool {
	return isPrivateLocation(r.LocationOf(repo, digest), repo)
}

// LocationFor returns the repository in which the hold of an image should be put. That is
// registry.HeldRepository if the hold should be private and the registry allows that, and otherwise repo.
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

// allowsPrivate reports whether the registry allows private holds. It tests that again when the last result is
// older than privateCheckTTL. A refusal gives false without an error, and the doctor command reports its reason.
// Only a temporary failure of the test is returned as an error.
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

// IsPrivateUnsupported reports whether an error means that the registry can't keep anything private, whatever
// its settings are. Such a registry does not mount blobs, or does not reveal whether a project is public, like
// Harbor before 2.8.
func IsPrivateUnsupported(err error) bool {
	if errors.Is(err, ErrNoMount) {
		return true
	}

	var registryErr *registry.Error
	return errors.Is(err, registry.ErrDenied) && errors.As(err, &registryErr) &&
		registryErr.Operation() == registry.OpFindProject
}

// LocationAhead is like LocationFor, for an image whose content is delivered before its tag moves.
//
// An image that must stay private falls back to its own repository only in two cases: that repository already has the
// image, or the registry does not support private holds at all.
//
// For an image that must stay private, LocationAhead ignores a remembered refusal and tests the registry again at
// once. If the registry still refuses, the error is a *causes.PrivateError.
func (r *Registry) LocationAhead(ctx context.Context, repo, digest string) (string, error) {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil || isPrivateLocation(location, repo) {
		return location, err
	}

	if needs, err := r.mustStayPrivate(ctx, repo, digest); !needs || err != nil {
		return repo, err
	}
	if r.isHeldPrivately(repo, digest) {
		return registry.HeldRepository, nil
	}

	err = r.tryMount(ctx)
	if IsPrivateUnsupported(err) {
		// The registry can't keep anything private, so fall back. The doctor command reports that staged
		// content can be pulled from this registry.
		return repo, nil
	}
	if err != nil && !IsTemporary(err) {
		err = &causes.PrivateError{Err: err}
	}
	return registry.HeldRepository, err
}

// mustStayPrivate reports whether an image must be kept out of its own repository. That is the case if
// NeedsPrivate requires it, and the repository does not have the image already.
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
	// A refusal by a pull rule shows that the repository has the image, too.
	isInRepo := err == nil || errors.Is(err, registry.ErrPullRule)
	return !isInRepo, nil
}

// ShouldFallBack handles the error of a delivery to a private hold. It returns true if the caller should put the
// hold in the image's own repository instead. Otherwise the caller should fail with toReport. ShouldFallBack also
// remembers if the registry has refused private holds: see recordIfRefusal.
func (r *Registry) ShouldFallBack(ctx context.Context, repo, digest string, err error) (fallBack bool, toReport error) {
	if errors.As(err, new(*causes.PrivateError)) {
		return false, err // the image is already known to need a private hold
	}
	if isRefusal := r.recordIfRefusal(repo, digest, err); !isRefusal {
		return false, err
	}

	toReport = &causes.PrivateError{Err: err}
	mustStayPrivate, checkErr := r.mustStayPrivate(ctx, repo, digest)
	if checkErr != nil {
		return false, toReport // in doubt, the image stays private
	}
	return !mustStayPrivate, toReport
}

// OverQuota returns the error with which the registry's quota has refused a private hold that is still wanted, or
// nil. It also forgets the refusals of the holds that are no longer wanted.
//
// These errors are remembered because TryPrivateHolds can't detect a full quota: its test blob is small.
func (r *Registry) OverQuota() (refusal error) {
	r.private.mu.Lock()
	defer r.private.mu.Unlock()

	for image, err := range r.private.overQuota {
		if r.awaitsPrivateHold(image.repo, image.digest) {
			refusal = err // any one of them is enough
		} else {
			delete(r.private.overQuota, image)
		}
	}
	return refusal
}

// awaitsPrivateHold reports whether an image whose private hold was refused still lacks it, and still wants it.
// It wants it while it must stay private, or while the hold in its own repository stands in for it.
func (r *Registry) awaitsPrivateHold(repo, digest string) bool {
	isHeldInRepo, _ := r.HasHoldIn(repo /* location */, repo, digest)
	needsPrivate, _ := r.NeedsPrivate(repo, digest)
	if r.isHeldPrivately(repo, digest) {
		return false
	}
	return isHeldInRepo || needsPrivate
}

// TryPrivateHolds tests whether the registry allows private holds now, and returns an error if it does not. It
// remembers the result, unless the error is temporary.
func (r *Registry) TryPrivateHolds(ctx context.Context) error {
	err := r.tryMount(ctx)
	if !IsTemporary(err) {
		r.recordPrivateCheck(err)
	}
	return err
}

// tryMount checks that registry.HeldRepository exists and is not public, and that a blob can be mounted into
// it.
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
	testBlob := &registry.Descriptor{Digest: registry.DigestOf([]byte(EmptyLayer)), Size: int64(len(EmptyLayer))}
	return r.mount(ctx, registry.MarkerRepository, registry.HeldRepository, testBlob)
}

// recordPrivateCheck remembers why the registry refuses private holds. refusal is nil if it allows them.
func (r *Registry) recordPrivateCheck(refusal error) {
	r.private.mu.Lock()
	defer r.private.mu.Unlock()
	if refusal != nil && r.private.refusal == nil {
		r.Logger.Warn("the registry refuses private holds", "repository", registry.HeldRepository, "error", refusal)
	}
	r.private.refusal = refusal
	r.private.checkedAt = time.Now()
}

// maxOverQuota is the maximum number of entries in privateHolds.overQuota. A full map is cleared.
const maxOverQuota = 1000

// recordIfRefusal remembers the error of a private hold if it means that the registry refuses private holds.
// For privateCheckTTL, the agent then attempts private holds only for images that must stay private.
func (r *Registry) recordIfRefusal(repo, digest string, err error) (wasRefused bool) {
	registryErr, ok := errors.AsType[*registry.Error](err)
	if !ok || !refusesPrivateHolds(registryErr) {
		return false
	}

	r.recordPrivateCheck(registryErr)
	if errors.Is(registryErr, registry.ErrQuota) {
		r.private.mu.Lock()
		defer r.private.mu.Unlock()
		if r.private.overQuota == nil || len(r.private.overQuota) >= maxOverQuota {
			r.private.overQuota = map[imageKey]error{}
		}
		r.private.overQuota[imageKey{repo: repo, digest: digest}] = registryErr
	}
	return true
}

// refusesPrivateHolds reports whether err is a lasting refusal of access to registry.HeldRepository.
func refusesPrivateHolds(err *registry.Error) bool {
	if err.Repository != registry.HeldRepository || IsTemporary(err) {
		return false
	}
	return errors.Is(err, registry.ErrDenied) ||
		errors.Is(err, registry.ErrUnauthorized) ||
		errors.Is(err, registry.ErrNoRepository)
}

// holdPrivately copies an image from its repository to registry.HeldRepository, and puts the private hold on
// it. It returns the parts of the image.
func (r *Registry) holdPrivately(ctx context.Context, repo, digest string) (parts imageParts, err error) {
	defer func() { r.recordIfRefusal(repo, digest, err) }()

	const location = registry.HeldRepository
	if err := r.BeginHold(location, repo, digest); err != nil {
		return parts, err
	}

	parts, copyErr := r.copyImage(ctx, repo, location, digest)
	// Record the hold again, even if the copy has failed. A purge may have removed the record in the meantime,
	// and without a record nothing would find the content that was copied after that.
	if err := r.BeginHold(location, repo, digest); err != nil {
		return parts, err
	}
	if copyErr != nil {
		return parts, fmt.Errorf("hold %s@%s: %w", repo, digest, copyErr)
	}

	m, err := r.manifestGetter(repo)(ctx, digest)
	if err != nil {
		return parts, err
	}
	return parts, r.TagHold(ctx, location, repo, digest, m)
}

// MoveHold replaces the hold in an image's own repository with a private hold, if the hold should be private.
// It releases the old hold only after it has verified that the registry has all parts of the new hold.
func (r *Registry) MoveHold(ctx context.Context, repo, digest string) error {
	if copied, err := r.CopyHold(ctx, repo, digest); !copied {
		return err
	}
	return r.releaseInRepository(ctx, repo, digest)
}

// CopyHold is the first step of MoveHold: it creates and verifies the private hold. It reports whether the
// registry has the complete private hold.
func (r *Registry) CopyHold(ctx context.Context, repo, digest string) (isComplete bool, _ error) {
	location, err := r.LocationFor(ctx, repo, digest)
	if err != nil || !isPrivateLocation(location, repo) {
		return false, err
	}

	state, err := r.holdState(location, repo, digest)
	if err != nil {
		return false, err
	}

	if state != holdVerified {
		parts, err := r.holdPrivately(ctx, repo, digest)
		if err != nil {
			return false, err
		}
		if err := r.verifyParts(ctx, location, parts); err != nil {
			return false, err
		}
		if err := r.setHoldState(location, repo, digest, holdVerified); err != nil {
			return false, err
		}
	}

	// The verification may be from an earlier call, so check that the tag still points to the image.
	served, err := r.Observe(ctx, HoldRef(location, repo, digest))
	if err != nil || served != digest {
		return false, errors.Join(err, r.NoteLostHold(location, repo, digest))
	}
	return true, nil
}

// Restore copies a privately held image back into its own repository, without a tag. It does nothing if the
// image has no private hold. It is not an error if parts of the hold are missing.
func (r *Registry) Restore(ctx context.Context, repo, digest string) error {
	location := r.LocationOf(repo, digest)
	if !isPrivateLocation(location, repo) {
		return nil
	}

	_, err := r.copyImage(ctx, location, repo, digest)
	if errors.Is(err, ErrNoMount) {
		// The hold has lost a blob. That is no error, because the image's repository may still have the blob.
		return nil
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

// MayBeHeld reports whether the content that a request failed to find in repo may be in a private hold. That
// requires that err means missing content, and that this site has private holds for repo.
func (r *Registry) MayBeHeld(repo string, err error) bool {
	// Harbor answers "unauthorized" for a project that does not exist.
	isMissing := errors.Is(err, registry.ErrNotFound) || errors.Is(err, registry.ErrUnauthorized)
	return isMissing && r.HasPrivateHolds(repo)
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

// HoldsFor returns the set of digests for which the store records a hold for a repository, in either location.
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
