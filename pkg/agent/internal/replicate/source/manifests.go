package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// ManifestFromPeers requests a manifest from the sites that would be asked for a blob, and then from the
// groups below. purpose names the record and the image that contain it. ManifestFromPeers verifies and caches
// the manifest. Concurrent calls for the same digest wait for each other, so only one request is sent if it
// succeeds.
func (x *Sites) ManifestFromPeers(ctx context.Context, purpose *transferv1.Purpose, digest string) (store.Manifest, error) {
	done, err := x.manifestLocks.Lock(ctx, digest)
	if err != nil {
		return store.Manifest{}, err
	}
	defer done()

	// Another call may have fetched the manifest while this one waited for the lock.
	if m, err := x.Local.Store.Manifest(digest); err == nil || !errors.Is(err, store.ErrNotFound) {
		return m, err
	}

	sources, noSourcesErr := x.Sources(ctx, requestOf(purpose, digest))
	children := x.ChildrenWith(purpose.GetRepository())
	if noSourcesErr != nil && len(children) == 0 {
		// Nobody can be asked. If the member at which the image was pushed is not connected, that is the better
		// explanation.
		return store.Manifest{}, cmp.Or(x.checkOrigin(refOf(purpose)), noSourcesErr)
	}
	return x.AskManifests(ctx, append(sources, children...), purpose, digest, false /* localOnly */)
}

// AskManifests requests a manifest from one source after the other, until one sends it. If localOnly is set, a
// source answers only from its own content, and does not ask further sites.
func (x *Sites) AskManifests(
	ctx context.Context, sources []transfer.Source, purpose *transferv1.Purpose, digest string, localOnly bool,
) (store.Manifest, error) {
	failures := &transfer.SourcesError{Digest: digest}
	for _, s := range sources {
		m, err := x.AskManifest(ctx, s, purpose, digest, localOnly)
		if err == nil {
			return m, nil
		}
		failures.Sources = append(failures.Sources, s)
		failures.Errs = append(failures.Errs, err)
	}

	// If the member at which the image was pushed is not connected, report it as one more source that has
	// failed. The error names that member, so its Source stays empty.
	if originErr := x.checkOrigin(refOf(purpose)); originErr != nil && !localOnly {
		failures.Sources = append(failures.Sources, transfer.Source{})
		failures.Errs = append(failures.Errs, originErr)
	}
	return store.Manifest{}, fmt.Errorf("manifest: %w", failures)
}

// AskManifest requests a manifest from one source, and caches it. If localOnly is set, the source answers only
// from its own content.
func (x *Sites) AskManifest(
	ctx context.Context, source transfer.Source, purpose *transferv1.Purpose, digest string, localOnly bool,
) (store.Manifest, error) {
	client, err := x.DialTransfer(ctx, source.Addr)
	if err != nil {
		return store.Manifest{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
	defer cancel()
	stream, err := client.Manifests(ctx, &transferv1.ManifestsRequest{
		Caller:  x.Caller(),
		Purpose: purpose,
		Digests: []string{digest},
		AtHand:  localOnly,
	})
	if err != nil {
		return store.Manifest{}, source.Blame(transfer.FromStatus(err))
	}

	// A large manifest may take long on a slow link, so the request ends early only if the connection is silent.
	wasSilent := liveness.CancelIfSilent(stream.Context(), manifestSilence, cancel)
	resp, err := stream.Recv()
	if errors.Is(err, io.EOF) {
		return store.Manifest{}, transfer.ErrNotFound
	}
	if err != nil && wasSilent() {
		return store.Manifest{}, fmt.Errorf("%w: no answer for manifest %s", transfer.ErrStalled, digest)
	}
	if err != nil {
		return store.Manifest{}, source.Blame(transfer.FromStatus(err))
	}

	got := resp.GetManifest()
	m := store.Manifest{MediaType: got.GetMediaType(), Digest: got.GetDigest(), Content: got.GetContent()}
	if m.Digest != digest {
		return m, fmt.Errorf("%w: it sent manifest %s instead", transfer.ErrProtocol, m.Digest)
	}
	return m, x.Local.cacheManifest(m)
}

// Manifests gives package tree access to the cache of manifests. The tree sends manifests to child groups
// together with their records, and caches the manifests that a parent has sent.
type Manifests struct{ Store *store.Store }

// maxSentAlong limits the total size of the manifests that are sent together with one record.
const maxSentAlong = 1 << 20

// errEnoughManifests ends a walk through manifests when maxSentAlong is reached. The receiver requests the
// rest.
var errEnoughManifests = errors.New("enough manifests")

// Closure returns the cached manifests of a record's images and referrers, up to a total size of maxSentAlong.
func (m Manifests) Closure(rec *catalogv1.Record) []*transferv1.Manifest {
	if catalog.IsPurge(rec) {
		return nil // The record orders an image to be erased, so its manifests must not spread.
	}

	getCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		cached, err := m.Store.Manifest(digest)
		return registry.Manifest(cached), err
	}
	var batch manifestBatch
	for _, target := range desired.Targets(rec) {
		// The error is ignored, since the receiver requests the manifests that it does not get.
		_ = registry.Walk(context.Background(), getCached, target, batch.add)
	}
	return batch.manifests
}

// manifestBatch collects the manifests that are sent together with one record.
type manifestBatch struct {
	manifests []*transferv1.Manifest
	size      int // the total size of the manifests that were passed to add
}

// add is called by registry.Walk for each manifest. It ends the walk when the batch is full.
func (b *manifestBatch) add(_ *registry.Descriptor, m registry.Manifest, _ registry.Parsed) error {
	b.size += len(m.Content)
	if b.size > maxSentAlong {
		return errEnoughManifests
	}
	if digests.IsSHA512(m.Digest) {
		// Older versions of the agent reject a SHA-512 digest here, so the receiver requests this manifest itself.
		return nil
	}
	b.manifests = append(b.manifests, &transferv1.Manifest{MediaType: m.MediaType, Digest: m.Digest, Content: m.Content})
	return nil
}

// Put caches the manifests that a parent has sent. The store verifies their digests.
func (m Manifests) Put(list []*transferv1.Manifest) error {
	manifests := make([]store.Manifest, 0, len(list))
	for _, sent := range list {
		manifests = append(manifests, store.Manifest{
			MediaType: sent.GetMediaType(),
			Digest:    sent.GetDigest(),
			Content:   sent.GetContent(),
		})
	}
	return m.Store.PutManifests(manifests...)
}

const (
	// manifestSilence is how long the connection may be silent before a request for a manifest ends.
	manifestSilence = 30 * time.Second
	// manifestTimeout limits the whole request. A link of 64 kbit/s carries the largest manifest in that time.
	manifestTimeout = 10 * time.Minute
)
