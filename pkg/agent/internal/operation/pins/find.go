package pins

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// findImage returns the image of a pin, with its referrers. It looks in three places, in this order:
//
//  1. The records of the repository, except expired records and tombstones (records deleted for all groups).
//  2. The registries of headquarters.
//  3. The sites below, if a record once had the image.
//
// The error has codes.NotFound if the image is unknown, and codes.FailedPrecondition if it was purged or is
// lost.
func (r *Request) findImage(ctx context.Context, snap *catalog.Snapshot, pin catalog.Ref) (catalog.Target, error) {
	digest := catalog.PinnedDigest(pin.Tag)

	image, isCurrent, former := searchRecords(snap, pin.Repository, digest)
	if isCurrent {
		return image, nil
	}

	if snap.Purged(pin.Repository, digest) {
		return catalog.Target{}, status.Errorf(codes.FailedPrecondition, "%s was purged, and can't be pinned", pin)
	}

	// An error of one registry matters only if the image is found nowhere else.
	image, readErr := r.readImageAtHeadquarters(ctx, pin)
	if former.record != nil {
		image = r.completeFromBelow(ctx, pin, image, former)
	}

	switch {
	case image.Descriptor != nil:
		return image, nil
	case readErr != nil:
		return image, readErr
	case former.record != nil:
		return image, status.Errorf(codes.FailedPrecondition, "%s had this image, but no registry that answers, at "+
			"headquarters or below, still has all of it; push it again", catalog.RefOf(former.record))
	}
	return image, status.Errorf(codes.NotFound, "no registry of headquarters that answers has %s; push it first%s", pin,
		overview.HostHint(pin))
}

// readImageAtHeadquarters asks this site's registry for the image of a pin, and then the other members, until
// one has it. The image has no descriptor if none has it. firstErr is the first error of any member that was
// asked, even if a later one has the image.
func (r *Request) readImageAtHeadquarters(ctx context.Context, pin catalog.Ref) (image catalog.Target, firstErr error) {
	image, firstErr = r.ReadImage(ctx, pin)
	for _, member := range r.Node.Roster().Members {
		if image.Descriptor != nil {
			break
		}
		if member.Site == r.Config.Site {
			continue
		}
		var err error
		image, err = r.readImageAt(ctx, member.Site, pin)
		firstErr = cmp.Or(firstErr, err)
	}
	return image, firstErr
}

// completeFromBelow adds to image what headquarters has lost and the sites below still have. That may be the
// image itself, or some of its referrers.
func (r *Request) completeFromBelow(
	ctx context.Context, pin catalog.Ref, image catalog.Target, former formerImage,
) catalog.Target {
	if image.Descriptor == nil {
		image.Descriptor = r.findBelow(ctx, former.record, catalog.PinnedDigest(pin.Tag))
		if former.onlyInHistory {
			r.unknownReferrers.Store(pin, true) // Note tells the caller
		}
	}

	for _, referrer := range former.referrers {
		same := func(d *catalogv1.Descriptor) bool { return d.GetDigest() == referrer.GetDigest() }
		if slices.ContainsFunc(image.Referrers, same) {
			continue
		}
		if r.findBelow(ctx, former.record, referrer.GetDigest()) != nil {
			image.Referrers = append(image.Referrers, referrer)
		}
	}
	return image
}

// formerImage is what the catalog remembers of an image that no tag or pin has any more.
type formerImage struct {
	// record once had the image. It is nil if no record had it.
	record    *catalogv1.Record
	referrers []*catalogv1.Descriptor
	// onlyInHistory is set if only the record's history mentions the image. A history lists no referrers.
	onlyInHistory bool
}

// searchRecords looks for an image in the records of a repository. If a record that is neither a tombstone nor
// expired has the image, it returns that image and true. Otherwise it returns a record that once had the image.
func searchRecords(snap *catalog.Snapshot, repo, digest string) (_ catalog.Target, isCurrent bool, former formerImage) {
	for rec := range snap.Repository(repo) {
		for _, image := range catalog.Images(rec) {
			if image.Descriptor.GetDigest() != digest {
				continue
			}
			if !catalog.Tombstone(rec) && !catalog.Expired(rec) {
				return image, true, formerImage{}
			}
			// Prefer the deleted or expired record with the most referrers.
			if len(image.Referrers) >= len(former.referrers) {
				former = formerImage{record: rec, referrers: image.Referrers}
			}
		}

		// A history is the last choice.
		if former.record == nil && slices.Contains(rec.GetHistory(), digest) {
			former = formerImage{record: rec, onlyInHistory: true}
		}
	}
	return catalog.Target{}, false, former
}

// imageDigests returns the digests of the images that a record has or had. The current images come first, and
// the record's history follows.
func imageDigests(rec *catalogv1.Record) (digests []string) {
	for _, t := range catalog.Images(rec) {
		digests = append(digests, t.Descriptor.GetDigest())
	}
	return append(digests, rec.GetHistory()...)
}

// ReadImage reads the image of a pin from this site's registry. The result has no descriptor if the registry
// does not have the image, or if this site has no registry.
func (p *Pinner) ReadImage(ctx context.Context, pin catalog.Ref) (catalog.Target, error) {
	if p.Registry == nil {
		return catalog.Target{}, nil
	}

	digest := catalog.PinnedDigest(pin.Tag)
	// Observe also accepts a digest in place of a tag.
	served, err := p.Registry.Observe(ctx, catalog.Ref{Repository: pin.Repository, Tag: digest})
	if local.IsClosed(err) { // the repository can't have any content in this registry
		return catalog.Target{}, nil
	}
	if err != nil {
		return catalog.Target{}, err
	}
	if served == "" {
		return catalog.Target{}, nil
	}

	target, closure, err := p.Content.ReadToPublish(ctx, pin.Repository, digest)
	if err != nil {
		return catalog.Target{}, err
	}
	referrers, err := p.Publisher.ReferrersOf(ctx, pin, digest, closure.Manifests)
	if err != nil {
		return catalog.Target{}, err
	}
	return catalog.Target{Descriptor: target, Referrers: referrers}, nil
}

// readImageAt asks another member of headquarters to call ReadImage.
func (r *Request) readImageAt(ctx context.Context, site string, pin catalog.Ref) (catalog.Target, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// A request with the field Look publishes nothing. It only asks what the registry has.
	stream, err := r.Router.Site(ctx, site).Publish(peers.OnBehalf(ctx, r.actor),
		&adminv1.PublishRequest{Look: pin.String()})
	if err != nil {
		return catalog.Target{}, err
	}
	found, err := stream.Recv()
	return catalog.Target{Descriptor: found.GetTarget(), Referrers: found.GetReferrers()}, err
}

// findBelow searches the sites below headquarters for an image or a referrer that the record former once had.
// It returns the descriptor if these sites still have all manifests and blobs, and otherwise nil. Once the image
// is pinned, headquarters fetches it from these sites, like any content that it has lost.
func (p *Pinner) findBelow(ctx context.Context, former *catalogv1.Record, digest string) *catalogv1.Descriptor {
	repo := former.GetRepository()
	purpose := &transferv1.Purpose{Repository: repo, Tag: former.GetTag(), Revision: former.GetRevision(), Root: digest}
	getManifest := func(ctx context.Context, d string) (registry.Manifest, error) {
		const localOnly = false // a child group that lacks the manifest may ask further sites
		m, err := p.Sites.AskManifests(ctx, p.Sites.ChildrenWith(repo), purpose, d, localOnly)
		return registry.Manifest(m), err
	}

	m, err := getManifest(ctx, digest)
	if err != nil {
		return nil
	}
	target := &catalogv1.Descriptor{MediaType: m.MediaType, Digest: digest, Size: int64(len(m.Content))}
	closure, err := registry.PlatformSelector{}.Survey(ctx, getManifest, target)
	if err != nil {
		return nil
	}

	for _, blob := range closure.Blobs {
		found, _ := p.Sites.FindBelow(ctx, transfer.Request{
			Repository: repo,
			Tag:        former.GetTag(),
			Revision:   former.GetRevision(),
			Root:       digest,
			Digest:     blob.GetDigest(),
			Size:       blob.GetSize(),
		})
		if len(found) == 0 {
			return nil
		}
	}
	return target
}

// wholeImages maps the digest of each manifest in a repository to the digest of its whole image. It covers the
// current and earlier images of all records. An image maps to itself, and a manifest inside an index maps to
// that index. For example, the manifest for linux/amd64 maps to the index of all platforms.
//
// If several indexes contain the manifest, a pinned index is preferred. The manifests of an index that can't
// be read are missing from the result.
func (p *Pinner) wholeImages(ctx context.Context, repo string) map[string]string {
	imageOf := map[string]string{}
	snap := p.Node.Catalog()
	for rec := range snap.Repository(repo) {
		for _, image := range imageDigests(rec) {
			imageOf[image] = image
		}
	}

	for _, index := range possibleIndexes(snap, repo) {
		parts, _ := p.nestedManifests(ctx, repo, index)
		for _, part := range parts {
			if imageOf[part] == "" {
				imageOf[part] = index
			}
		}
	}
	return imageOf
}

// possibleIndexes returns the current and earlier images of a repository that may be indexes. Pinned indexes
// come first.
func possibleIndexes(snap *catalog.Snapshot, repo string) []string {
	var pinned, others []string
	for rec := range snap.Repository(repo) {
		switch {
		case !slices.ContainsFunc(desired.Targets(rec), desired.IsIndex):
			// No current image is an index. An earlier image may be one, since the history has no media types,
			// so try the history.
			others = append(others, rec.GetHistory()...)
		case catalog.IsPin(rec):
			pinned = append(pinned, imageDigests(rec)...)
		default:
			others = append(others, imageDigests(rec)...)
		}
	}
	return append(pinned, others...)
}

// nestedManifests returns the digests of all manifests that an index contains, at any depth, each once. The
// index may come from a push that nothing has checked yet, so the search stops at the largest number of
// manifests that a published image may have.
func (p *Pinner) nestedManifests(ctx context.Context, repo, digest string) (digests []string, err error) {
	seen := map[string]bool{digest: true}
	queue := []string{digest}
	for len(queue) > 0 {
		index := queue[0]
		queue = queue[1:]
		children, err := p.children(ctx, repo, index)
		if err != nil {
			return nil, err
		}

		for _, child := range children {
			if seen[child.GetDigest()] {
				continue
			}
			seen[child.GetDigest()] = true

			digests = append(digests, child.GetDigest())
			if len(digests) == registry.MaxClosureManifests {
				return digests, nil
			}
			if desired.IsIndex(child) {
				queue = append(queue, child.GetDigest())
			}
		}
	}
	return digests, nil
}

// children returns the manifests that an index lists. It returns nil if the manifest is gone, or is not an
// index.
func (p *Pinner) children(ctx context.Context, repo, digest string) ([]*registry.Descriptor, error) {
	m, err := p.Content.ReadManifest(ctx, repo, digest)
	if errors.Is(err, transfer.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	parsed, err := registry.ParseManifest(registry.Manifest(m))
	if err != nil {
		return nil, nil //nolint:nilerr // it is no index
	}
	return parsed.Children, nil
}
