// Package local wraps the client of this site's registry with the operations that the agent needs. It reads
// the digests that tags point to, puts and releases holds, detects damaged blobs and refused pulls, tracks
// whether the registry answers, and measures its disks.
package local

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Storage gives direct access to the files of an embedded registry.
type Storage interface {
	// DropDamaged removes content whose bytes don't match its digest, and reports whether it did.
	DropDamaged(ctx context.Context, digest string) (bool, error)
	// OpenBlob opens the file of a blob. repo is the name that its repository has in the registry.
	OpenBlob(repo, digest string) (*os.File, error)
}

// Registry is the registry of this site, together with the agent's records about it. A witness has no
// Registry. It is safe for concurrent use.
type Registry struct {
	*registry.Client

	// Embedded is nil unless the registry is the agent's embedded registry.
	Embedded Storage
	// Headquarters is true if this site belongs to headquarters.
	Headquarters bool
	// Store is the agent's local database. It records holds and the registry's content, and caches manifests.
	Store naming.Store

	// Stored returns the record of what this site last did with a ref.
	Stored func(catalog.Ref) (refs.Stored, error)
	// Tenant returns the repository of the catalog that currently owns repo's name in the registry. That is repo
	// itself, unless the rules for renaming give two repositories the same name.
	Tenant func(repo string) string
	// WantsPrivate reports whether the hold of an image should be private if the registry allows that. A
	// private hold is in registry.HeldRepository, where clients can't pull the image. If the field is nil, no
	// hold should be private.
	WantsPrivate func(repo, digest string) (bool, error)
	// NeedsPrivate reports whether an image must stay out of the repository from which clients pull it, even
	// if the registry refuses a hold in registry.HeldRepository. If the field is nil, no image must.
	NeedsPrivate func(repo, digest string) (bool, error)
	// RepairImages delivers all images that contain a damaged blob again. It may be nil.
	RepairImages func(ctx context.Context, digest string) error

	// Platforms selects the platforms that this site subscribes to.
	Platforms registry.PlatformSelector
	Logger    *slog.Logger

	// TagTime is the average time that the registry takes to move one tag.
	TagTime Average

	subjects  longSubjects
	private   privateHolds
	anomalies blobAnomalies
	rescans   rescans
}

// Observe returns the digest that a ref points to in the registry. It returns "" if the tag does not exist.
//
// A pull rule, such as Harbor's ban on vulnerable images, may make the registry refuse the request without
// revealing the digest. A site below headquarters then assumes that the tag points to the image that it
// delivered last, so that a new version can replace it. At headquarters, Observe returns the refusal as an
// error: the tag may be a push that was never read, which must not be replaced.
func (r *Registry) Observe(ctx context.Context, ref catalog.Ref) (string, error) {
	digest, _, err := r.Look(ctx, ref)
	return digest, err
}

// Look is like Observe, but also returns the refusal if a rule forbids pulling the tag. refusal is nil for
// refs whose pull rules don't matter: see PullRulesMatter.
func (r *Registry) Look(ctx context.Context, ref catalog.Ref) (digest string, refusal, err error) {
	descriptor, refusal, err := r.Client.Look(ctx, ref.Repository, ref.Tag)
	if err != nil {
		return "", nil, ignoreNotFound(err)
	}

	isDigestHidden := descriptor == nil // a rule has refused the request
	if isDigestHidden && r.Headquarters {
		// Headquarters must not guess the digest, so the refusal is returned as the error.
		return "", nil, refusal
	}

	if !r.PullRulesMatter(ref) {
		refusal = nil
	}
	if !isDigestHidden {
		return descriptor.GetDigest(), refusal, nil
	}

	// The registry has not revealed the digest, so assume Base, the image that this site delivered last.
	stored, err := r.Stored(ref)
	return stored.Base, refusal, err
}

// IsListed reports whether the registry lists a tag, even if its manifest is missing.
func (r *Registry) IsListed(ctx context.Context, ref catalog.Ref) (bool, error) {
	for tag, err := range r.Tags(ctx, ref.Repository) {
		if errors.Is(err, registry.ErrNotFound) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("checking whether %s was deleted: %w", ref, err)
		}
		if tag == ref.Tag {
			return true, nil
		}
	}
	return false, nil
}

// IsClosed reports whether an error means that a repository can't have any content in this registry. Either it
// is in a proxy-cache project of Harbor, or another repository has taken its name. A tag that is found under
// that name is not a push to the repository, and there is nothing to delete.
func IsClosed(err error) bool {
	return errors.Is(err, registry.ErrProxyCache) || naming.IsNameTaken(err)
}
