package seed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// parallelBlobs is the number of blobs that are read from a disk at a time.
const parallelBlobs = 4

type importStream = grpc.BidiStreamingServer[seedv1.ImportSeedRequest, seedv1.ImportSeedResponse]

// ImportSeed implements the SeedService. It reads the blobs that this site lacks from the client's disk, and
// puts them into the registry. If another member imports for this group, it forwards the stream to that
// member.
//
// The agent leads the import: it goes through the records whose content this site lacks (the needs), and asks
// the client for each blob. It writes no manifests and no tags. The ordinary deliveries do that once the blobs
// are there.
func (s *Service) ImportSeed(stream importStream) error {
	client, ctx, err := s.clientFor(stream.Context(), s.importer())
	if err != nil {
		return err
	}
	if isForOtherMember := client != nil; isForOtherMember {
		return forwardImport(ctx, client, stream)
	}

	needs, err := s.needsHere()
	if err != nil {
		return err
	}
	session := &importSession{Service: s, disk: &disk{stream: stream}, unusable: map[string]bool{}}
	defer func() {
		s.Content.Fetcher.NoteImport()
		s.Events.Normal("Seeded", "" /* ref */, fmt.Sprintf("%s imported %s with %s from a disk", callerName(ctx),
			phrase.Count(session.importedBlobs, "blob"), phrase.Bytes(session.importedBytes)))
	}()

	for _, n := range needs {
		// Read the record again, since an import takes hours and the record may have changed.
		n.record, _ = s.Desired.Record(catalog.RefOf(n.record))
		if n.record == nil || !s.isMissingHere(n.record) {
			continue
		}

		for _, image := range fetchedImages(s.Node.Catalog(), n.record) {
			if err := session.putImage(ctx, n, image); err != nil {
				return err
			}
		}
		if err := session.putEarlierImage(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// forwardImport passes an import on to another member, and copies its messages in both directions.
func forwardImport(ctx context.Context, client seedv1.SeedServiceClient, stream importStream) error {
	remote, err := client.ImportSeed(ctx)
	if err != nil {
		return err
	}
	// Copy the client's requests in the background. Their error can be ignored, because a failed call also
	// fails the copy of the responses below. The goroutine ends with the call.
	go func() {
		_ = copyStream(stream.Recv, remote.Send)
		_ = remote.CloseSend()
	}()
	return copyStream(remote.Recv, stream.Send)
}

// importSession is the import of one disk.
type importSession struct {
	*Service
	disk *disk

	// mu guards the following fields.
	mu sync.Mutex
	// unusable has the digests of the blobs that the disk lacks, or that are damaged there.
	unusable      map[string]bool
	importedBlobs int
	importedBytes int64
}

// putImage imports the blobs of an image and of its referrers, as far as the disk has them. It then restarts
// the deliveries and transfers that wait for these blobs.
func (im *importSession) putImage(ctx context.Context, n need, image catalog.Target) error {
	ref := catalog.RefOf(n.record)
	blobs := im.blobsOf(ctx, n, image)

	repo, err := im.destinationRepository(ctx, n.record, image.Descriptor.GetDigest())
	if err != nil {
		return im.reportRefusal(ctx, ref, nil /* blob */, err)
	}
	releaseSpace, err := im.claimSpace(ctx, ref, repo, slices.Collect(maps.Values(blobs)))
	if err != nil {
		return im.reportRefusal(ctx, ref, nil /* blob */, err)
	}
	defer releaseSpace()

	// The blobs that have arrived are put to use even after an error.
	present, putErr := im.putBlobs(ctx, ref, repo, blobs)
	if len(present) == 0 {
		return putErr
	}
	storeErr := im.Content.Local.Store.AddSizedBlobs(repo, present)
	im.holdBlobs(ctx, ref, image.Descriptor.GetDigest(), blobs)

	// Interrupt the ref's delivery, so that it starts again and finds the blobs.
	im.Refs.Interrupt(ref)
	for digest := range present {
		// Other members and child groups may wait for the transfer of this blob, too. ErrChanged tells them to
		// start again.
		im.Content.Fetcher.Cancel(digest, causes.ErrChanged)
	}
	return errors.Join(putErr, storeErr)
}

// blobsOf returns the blobs of an image and of its referrers, by digest.
func (im *importSession) blobsOf(ctx context.Context, n need, image catalog.Target) map[string]*catalogv1.Descriptor {
	blobs := map[string]*catalogv1.Descriptor{}
	for _, top := range topManifests(image) {
		// The error is ignored here. ListSeed reports it when the client lists the content that is still missing.
		p, _ := im.partsOf(ctx, n.record, top, n.lackingPlatforms)
		// Foreign layers are layers that a registry need not store.
		for _, b := range slices.Concat(p.blobs, p.foreign) {
			blobs[b.GetDigest()] = b
		}
	}
	return blobs
}

// putBlobs imports blobs concurrently. It returns the sizes of those that are now in the repository, by digest,
// even after an error.
func (im *importSession) putBlobs(
	ctx context.Context, ref catalog.Ref, repo string, blobs map[string]*catalogv1.Descriptor,
) (present map[string]int64, err error) {
	present = map[string]int64{}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelBlobs)
	for _, b := range blobs {
		g.Go(func() error {
			isPresent, err := im.putBlob(gctx, ref, repo, b)
			if isPresent {
				im.mu.Lock()
				defer im.mu.Unlock()
				present[b.GetDigest()] = b.GetSize()
			}
			return err
		})
	}
	err = g.Wait()
	return present, err
}

// isMissingBlob reports whether the store knows of no repository at this site that has a blob.
func (im *importSession) isMissingBlob(b *catalogv1.Descriptor) bool {
	repos, _ := im.Content.Local.Store.BlobRepositories(b.GetDigest())
	return len(repos) == 0
}

// claimSpace reserves space in the embedded registry for the blobs that the registry lacks and the disk has.
// It returns a function that releases the space. It reserves nothing in other kinds of registries.
func (im *importSession) claimSpace(
	ctx context.Context, ref catalog.Ref, repo string, blobs []*catalogv1.Descriptor,
) (func(), error) {
	if im.Registry.Embedded == nil {
		return func() {}, nil
	}

	store := im.Content.Local.Store
	toImport := map[string]int64{}
	for _, b := range blobs {
		if !im.isMissingBlob(b) {
			continue
		}
		if err := im.disk.openBlob(ctx, ref, b).probe(); err == nil {
			toImport[b.GetDigest()] = b.GetSize()
		}
	}
	return im.Space.Claim(ctx, &space.Claim{Repo: store.Name(repo), Missing: toImport})
}

// putEarlierImage imports the blobs of an earlier image of a tag, if blobs of the current image are still
// missing. That helps when the tag has moved while the disk was on its way: the link then carries only deltas
// against the earlier blobs.
func (im *importSession) putEarlierImage(ctx context.Context, n need) error {
	current, _ := im.partsOf(ctx, n.record, n.record.GetTarget(), n.lackingPlatforms)
	if !slices.ContainsFunc(current.blobs, im.isMissingBlob) {
		return nil
	}
	top, err := im.findEarlierImage(ctx, n.record)
	if err != nil || top == nil {
		return err
	}

	ref := catalog.RefOf(n.record)
	earlier, _ := im.partsOf(ctx, n.record, top, n.lackingPlatforms)
	releaseSpace, err := im.claimSpace(ctx, ref, ref.Repository, earlier.blobs)
	if err != nil {
		return im.reportRefusal(ctx, ref, nil /* blob */, err)
	}
	defer releaseSpace()

	present := map[string]int64{}
	for _, b := range earlier.blobs {
		isPresent, err := im.putBlob(ctx, ref, ref.Repository, b)
		if err != nil {
			return err
		}
		if isPresent {
			present[b.GetDigest()] = b.GetSize()
		}
	}
	return im.Content.Local.Store.AddSizedBlobs(ref.Repository, present)
}

// findEarlierImage returns the first image in a record's history that is on the disk and was not purged. It
// returns nil if there is none.
func (im *importSession) findEarlierImage(ctx context.Context, record *catalogv1.Record) (*catalogv1.Descriptor, error) {
	ref := catalog.RefOf(record)
	for _, digest := range record.GetHistory() {
		top := &catalogv1.Descriptor{Digest: digest} // the disk stores manifests like blobs
		err := im.disk.openBlob(ctx, ref, top).probe()
		if errors.Is(err, errAbsent) || im.Node.Catalog().Purged(ref.Repository, digest) {
			continue
		}
		if err != nil {
			return nil, err
		}
		return top, nil
	}
	return nil, nil
}

// holdBlobs protects an image's blobs in the registry from garbage collection, since the image may wait days
// for its tag. It does nothing unless this site may keep holds in fanout's own repository,
// registry.HeldRepository. A failure is only logged.
func (im *importSession) holdBlobs(
	ctx context.Context, ref catalog.Ref, digest string, blobs map[string]*catalogv1.Descriptor,
) {
	if !im.Desired.MayHoldPrivately() {
		return
	}

	sizes := map[string]int64{}
	for digest, b := range blobs {
		sizes[digest] = b.GetSize()
	}
	if err := im.Registry.HoldBlobs(ctx, ref.Repository, digest, sizes); err != nil {
		im.Registry.Logger.Debug("content that waits for its tag is not held", "ref", ref.String(), "error", err)
	}
}

// destinationRepository returns the repository into which a delivery would put the content of an image. That
// is usually the record's repository. With holds.staged set to "private", an image that must wait for its tag
// goes to registry.HeldRepository instead, if the registry supports that repository.
func (im *importSession) destinationRepository(
	ctx context.Context, record *catalogv1.Record, digest string,
) (string, error) {
	freeze, _ := im.Desired.Frozen(record)
	waitsForTag := freeze != nil || digest != catalog.ShownBy(record, im.Config.Group)
	if im.Desired.StagesPrivately() && waitsForTag {
		return im.Registry.LocationAhead(ctx, record.GetRepository(), digest)
	}
	return record.GetRepository(), nil
}

// putBlob imports one blob, and reports the outcome to the client. isPresent is true if the blob is on the disk
// and is now also in the repository. A blob that is absent, damaged or refused gives false without an error.
// An error means that the whole import must end.
func (im *importSession) putBlob(
	ctx context.Context, ref catalog.Ref, repo string, b *catalogv1.Descriptor,
) (isPresent bool, _ error) {
	if im.isUnusable(b) {
		return false, nil
	}

	wasRead, err := im.upload(ctx, repo, im.disk.openBlob(ctx, ref, b))
	switch {
	case errors.Is(err, errAbsent):
		im.markUnusable(b)
		return false, nil
	case errors.Is(err, registry.ErrDigest):
		im.markUnusable(b)
		return false, im.disk.report(ctx, &seedv1.ImportSeedResponse{
			Kind: seedv1.ImportSeedResponse_KIND_DAMAGED,
			Ref:  ref.String(),
			Blob: b,
		})
	case err != nil:
		return false, im.reportRefusal(ctx, ref, b, err)
	case wasRead:
		im.countImported(b)
		return true, im.disk.report(ctx, &seedv1.ImportSeedResponse{
			Kind: seedv1.ImportSeedResponse_KIND_IMPORTED,
			Ref:  ref.String(),
			Blob: b,
		})
	}
	return true, nil // the repository already had the blob, or has mounted it
}

func (im *importSession) isUnusable(b *catalogv1.Descriptor) bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.unusable[b.GetDigest()]
}

func (im *importSession) markUnusable(b *catalogv1.Descriptor) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.unusable[b.GetDigest()] = true
}

func (im *importSession) countImported(b *catalogv1.Descriptor) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.importedBlobs++
	im.importedBytes += b.GetSize()
}

// upload puts a blob of the disk into a repository. wasRead is false if the blob's content was not needed,
// because the repository has the blob or could mount it from another repository.
func (im *importSession) upload(ctx context.Context, repo string, b *blob) (wasRead bool, err error) {
	digest := b.desc.GetDigest()
	if err := b.probe(); err != nil {
		return false, err
	}

	// Ask the registry and not the store, because a garbage collection may have removed the blobs of an
	// earlier import.
	if size, err := im.Registry.CheckBlob(ctx, repo, digest, b.Size()); err == nil && size == b.Size() {
		return false, nil
	}

	if err := im.Registry.EnsureRepository(ctx, repo); err != nil {
		return false, err
	}
	mountSources, _ := im.Content.Local.Store.BlobRepositories(digest)
	mounted, err := im.Registry.PushBlob(ctx, repo, digest, b, mountSources...)
	if err != nil {
		return false, err
	}
	im.Space.Progress(digest, 0 /* unwritten */) // the blob needs no reserved space any more
	return !mounted, nil
}

// reportRefusal reports an error of the registry, such as a full quota, to the client. It returns an error,
// which ends the import, only if nothing else can succeed: the client is gone, or the registry is down. b is
// nil if the error is not about a single blob.
func (im *importSession) reportRefusal(ctx context.Context, ref catalog.Ref, b *catalogv1.Descriptor, err error) error {
	if errors.Is(err, errClientFailed) || ctx.Err() != nil {
		return err
	}
	if down := im.checkRegistry(ctx); down != nil {
		return down
	}

	return im.disk.report(ctx, &seedv1.ImportSeedResponse{
		Kind:   seedv1.ImportSeedResponse_KIND_REFUSED,
		Ref:    ref.String(),
		Blob:   b,
		Reason: fmt.Sprintf("the registry of %s did not take it: %s", im.Config.Site, wording.Error(err)),
	})
}
