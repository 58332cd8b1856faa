package ondemand

import (
	"cmp"
	"context"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file finds the record behind a client's request, and checks that the client may get its image on demand. A
// request names a tag or a digest. A tag leads directly to its record. A digest must be a part of the image of some
// record in the repository, or of a referrer of that image, such as a signature.
//
// Only the refs that the group does not keep are served on demand. The group keeps the refs that its subscription
// selects, and those are delivered to the registry.

// content is a manifest or a blob that a client is permitted to get.
type content struct {
	record *catalogv1.Record // the record that contains it, as the catalog has it
	// projected is the same record with the image that this group should serve. During a rollout, that differs
	// between groups.
	projected *catalogv1.Record
	request   transfer.Request // the request with which it is fetched from other sites
	image     image            // the image or referrer of which it is a part
}

// permit checks whether a client may get the image of a record on demand now. If so, it returns the record as
// it applies to this group. Otherwise it returns the error for the client.
func (s *Site) permit(record *catalogv1.Record) (projected *catalogv1.Record, _ error) {
	snap := s.Node.Catalog()
	ref := catalog.RefOf(record)
	now := s.Env.Now()
	projected = s.Desired.Project(record)
	availability := desired.OnDemand(snap, record, s.Config.Group, snap.Freezes(now), now)
	_, listed := snap.Get(ref)

	// Clients must not lose an image that they already get under this ref, so two cases below make an exception.
	isAlreadyServed := !projected.GetDeleted() && s.noteOf(ref).Served == catalog.TagDigest(projected)

	switch {
	case !s.fetchesOnDemand(ref.Repository) || availability == desired.Unavailable:
		return nil, registry.ErrNotFound
	case !isAlreadyServed && listed && s.Desired.KeepsIn(snap, ref):
		// The group keeps this ref, so clients must wait for its delivery. That moves the tag together with the
		// other tags of its rollout. The exception covers an image whose delivery a pin has started.
		return nil, registry.ErrNotFound
	case availability == desired.Unreleased:
		return nil, s.refusal("the tag is waiting for its wave of a rollout at %s, or is not promoted yet")
	case record.GetRevision() > snap.Position().GetRevision():
		// The catalog has not reached this record yet, and the group may turn out to keep it.
		return nil, s.refusal("the image is on its way to %s")
	case !isAlreadyServed && availability == desired.AfterFreeze:
		// The exception covers an image that only gets a new signature during the freeze.
		return nil, s.refusal("%s is frozen, and the image was published or changed after the freeze began")
	case s.Node.CheckRecord(record) != nil:
		return nil, s.refusal("%s can't verify that headquarters has published the image")
	}
	return projected, nil
}

// find returns the content that a client has requested by a tag or a digest. It saves the record in a note, so
// that the ref can be served later without the parent (see notes.go). isManifest distinguishes the request for
// a manifest from the request for a blob.
func (s *Site) find(ctx context.Context, repo, reference string, isManifest bool) (content, error) {
	if !s.fetchesOnDemand(repo) {
		return content{}, registry.ErrNotFound
	}

	if catalog.ValidDigest(reference) {
		return s.findByDigest(ctx, repo, reference, isManifest)
	}

	record, err := s.Record(ctx, catalog.Ref{Repository: repo, Tag: reference})
	if record == nil {
		return content{}, cmp.Or(err, registry.ErrNotFound)
	}
	wantedDigest := catalog.ShownBy(record, s.Config.Group) // the image that this group should serve
	return s.findInRecord(ctx, record, wantedDigest, isManifest)
}

// findByDigest is find for a digest, which must belong to some record of the repository.
func (s *Site) findByDigest(ctx context.Context, repo, digest string, isManifest bool) (content, error) {
	if found, ok := s.findInNoted(ctx, repo, digest, isManifest); ok {
		return found, nil
	}

	// Search for other records that contain the digest. If none permits it, the client gets the first error.
	records, firstErr := s.findRecords(ctx, imageName{repo: repo, reference: digest})
	for _, record := range records {
		found, err := s.findInRecord(ctx, record, digest, isManifest)
		if err == nil {
			return found, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return content{}, cmp.Or(firstErr, registry.ErrNotFound)
}

// findInNoted looks for a digest in the records of a repository that were served before.
func (s *Site) findInNoted(ctx context.Context, repo, digest string, isManifest bool) (_ content, ok bool) {
	for _, record := range s.Noted() {
		if record.GetRepository() != repo || !s.isKnownPart(ctx, record, digest) {
			continue
		}
		// A pull begins with a manifest, so only the request for a manifest refreshes the record. If that
		// leaves no record, findInRecord fails and the search continues.
		if isManifest {
			record, _ = s.Record(ctx, catalog.RefOf(record))
		}
		if found, err := s.findInRecord(ctx, record, digest, isManifest); err == nil {
			return found, true
		}
	}
	return content{}, false
}

// findInRecord looks for a digest in the image and the referrers of one record, and saves the record in a note
// if it finds the digest. It fails unless permit allows the record. record may be nil.
func (s *Site) findInRecord(ctx context.Context, record *catalogv1.Record, digest string, isManifest bool) (content, error) {
	if record == nil {
		return content{}, registry.ErrNotFound
	}

	record = s.newestRecord(record)
	projected, err := s.permit(record)
	if err != nil {
		return content{}, err
	}

	for _, target := range desired.Targets(projected) {
		img, err := s.imageOf(ctx, projected, target, s.readManifest)
		if err != nil {
			return content{}, s.toRefusal(err)
		}

		if part, ok := img.parts[digest]; ok && part.isManifest == isManifest {
			s.updateNote(record, catalog.TagDigest(projected))
			request := requestFor(projected, target.GetDigest(), digest)
			request.Size = part.size
			return content{record: record, projected: projected, request: request, image: img}, nil
		}
	}
	return content{}, registry.ErrNotFound
}

// isKnownPart reports whether a digest belongs to a record, according to the manifests that are cached at this
// site.
func (s *Site) isKnownPart(ctx context.Context, record *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(s.knownImages(ctx, record), func(img image) bool {
		_, has := img.parts[digest]
		return has
	})
}

// knownImages returns the image and the referrers of a record, as far as their manifests are cached at this
// site.
func (s *Site) knownImages(ctx context.Context, record *catalogv1.Record) (images []image) {
	readCached := func(_ context.Context, req transfer.Request) (registry.Manifest, error) {
		m, err := s.Content.Local.Store.PeekManifest(req.Digest)
		return registry.Manifest(m), err
	}

	projected := s.Desired.Project(record)
	for _, target := range desired.Targets(projected) {
		if img, err := s.imageOf(ctx, projected, target, readCached); err == nil {
			images = append(images, img)
		}
	}
	return images
}

// checkStillPermitted returns an error if the image of some content has been purged, rolled back or deleted
// since find returned it.
func (s *Site) checkStillPermitted(c content) error {
	projected, err := s.permit(s.newestRecord(c.record))
	if err != nil || catalog.TagDigest(projected) != catalog.TagDigest(c.projected) {
		return s.refusal("%s no longer serves this image on demand")
	}
	return nil
}

// image lists the manifests and blobs of an image or a referrer, for the platforms to which the site
// subscribes.
type image struct {
	parts map[string]imagePart // by digest
	bytes int64                // the total size of the blobs
}

// imagePart describes a manifest or a blob of an image.
type imagePart struct {
	isManifest bool
	size       int64 // the size of a blob, and 0 for a manifest
}

// imageOf returns the parts of target, which is the image or a referrer of a record. Unless the result is
// cached, it calls read for each manifest.
func (s *Site) imageOf(
	ctx context.Context, projected *catalogv1.Record, target *catalogv1.Descriptor,
	read func(context.Context, transfer.Request) (registry.Manifest, error),
) (image, error) {
	if img, known := s.images.Get(target.GetDigest()); known {
		return img, nil
	}

	getManifest := func(ctx context.Context, digest string) (registry.Manifest, error) {
		return read(ctx, requestFor(projected, target.GetDigest(), digest))
	}
	closure, err := s.Desired.Platforms.Survey(ctx, getManifest, target)
	if err != nil {
		return image{}, err
	}

	img := image{parts: map[string]imagePart{}}
	for _, blob := range slices.Concat(closure.Blobs, closure.Foreign) {
		img.parts[blob.GetDigest()] = imagePart{size: blob.GetSize()}
		img.bytes += blob.GetSize()
	}
	for _, m := range closure.Manifests {
		img.parts[m.Digest] = imagePart{isManifest: true}
	}
	s.images.Add(target.GetDigest(), img)
	return img, nil
}

// readManifest returns a manifest from the cache, or from other sites.
func (s *Site) readManifest(ctx context.Context, req transfer.Request) (registry.Manifest, error) {
	m, err := s.Content.ManifestFromPeers(ctx, req.Purpose(), req.Digest)
	return registry.Manifest(m), err
}

// requestFor returns the request with which other sites are asked for a digest. target is the digest of the
// record's image or referrer that contains it.
func requestFor(projected *catalogv1.Record, target, digest string) transfer.Request {
	return transfer.Request{
		Repository: projected.GetRepository(),
		Tag:        projected.GetTag(),
		Revision:   projected.GetRevision(),
		Root:       target,
		Digest:     digest,
	}
}
