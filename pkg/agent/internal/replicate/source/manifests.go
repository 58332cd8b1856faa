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

// ManifestFromPeers requests a manifest from the sources that would be asked for a blob. It is checked and
// cached, and simultaneous calls for it send one request.
func (x *Sites) ManifestFromPeers(ctx context.Context, p *transferv1.Purpose, digest string) (store.Manifest, error) {
	done, err := x.asking.Lock(ctx, digest)
	if err != nil {
		return store.Manifest{}, err
	}
	defer done()
	if m, err := x.Local.Store.Manifest(digest); err == nil || !errors.Is(err, store.ErrNotFound) {
		return m, err
	}
	sources, err := x.Sources(ctx, requestOf(p, digest))
	below := x.ChildrenWith(p.GetRepository())
	if err != nil && len(below) == 0 {
		return store.Manifest{}, cmp.Or(x.checkOrigin(refOf(p)), err)
	}
	return x.AskManifests(ctx, append(sources, below...), p, digest, false)
}

// AskManifests requests a manifest from one source after the other. With atHand, a source does not request it
// from others.
func (x *Sites) AskManifests(
	ctx context.Context, sources []transfer.Source, p *transferv1.Purpose, digest string, atHand bool,
) (store.Manifest, error) {
	all := &transfer.SourcesError{Digest: digest}
	for _, s := range sources {
		m, err := x.AskManifest(ctx, s, p, digest, atHand)
		if err == nil {
			return m, nil
		}
		all.Sources = append(all.Sources, s)
		all.Errs = append(all.Errs, err)
	}
	if away := x.checkOrigin(refOf(p)); away != nil && !atHand {
		all.Sources = append(all.Sources, transfer.Source{})
		all.Errs = append(all.Errs, away)
	}
	return store.Manifest{}, fmt.Errorf("manifest: %w", all)
}

// AskManifest requests a manifest from one source.
func (x *Sites) AskManifest(
	ctx context.Context, s transfer.Source, p *transferv1.Purpose, digest string, atHand bool,
) (store.Manifest, error) {
	client, err := x.DialTransfer(ctx, s.Addr)
	if err != nil {
		return store.Manifest{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
	defer cancel()
	stream, err := client.Manifests(ctx, &transferv1.ManifestsRequest{
		Caller:  x.Caller(),
		Purpose: p,
		Digests: []string{digest},
		AtHand:  atHand,
	})
	if err != nil {
		return store.Manifest{}, s.Blame(transfer.FromStatus(err))
	}
	silent := liveness.CancelIfSilent(stream.Context(), manifestSilence, cancel)
	resp, err := stream.Recv()
	if errors.Is(err, io.EOF) {
		return store.Manifest{}, transfer.ErrNotFound
	}
	if err != nil && silent() {
		return store.Manifest{}, fmt.Errorf("%w: no answer for manifest %s", transfer.ErrStalled, digest)
	}
	if err != nil {
		return store.Manifest{}, s.Blame(transfer.FromStatus(err))
	}
	got := resp.GetManifest()
	m := store.Manifest{MediaType: got.GetMediaType(), Digest: got.GetDigest(), Content: got.GetContent()}
	if m.Digest != digest {
		return m, fmt.Errorf("%w: it sent manifest %s instead", transfer.ErrProtocol, m.Digest)
	}
	return m, x.Local.keepManifest(m)
}

// Manifests lets the tree send manifests along with records, and cache those that a parent sent.
type Manifests struct{ Store *store.Store }

// maxSentAlong bounds the bytes of the manifests that are sent along with one record.
const maxSentAlong = 1 << 20

// errEnough ends a walk through manifests. The receiver requests the rest.
var errEnough = errors.New("enough manifests")

// Closure returns the cached manifests under a record, up to maxSentAlong.
func (m Manifests) Closure(rec *catalogv1.Record) []*transferv1.Manifest {
	if catalog.IsPurge(rec) {
		return nil
	}
	var out []*transferv1.Manifest
	size := 0
	get := func(_ context.Context, digest string) (registry.Manifest, error) {
		sm, err := m.Store.Manifest(digest)
		return registry.Manifest(sm), err
	}
	add := func(_ *registry.Descriptor, m registry.Manifest, _ registry.Parsed) error {
		size += len(m.Content)
		if size > maxSentAlong {
			return errEnough
		}
		if digests.Long(m.Digest) {
			return nil // earlier versions reject it here; the receiver requests it
		}
		out = append(out, &transferv1.Manifest{MediaType: m.MediaType, Digest: m.Digest, Content: m.Content})
		return nil
	}
	for _, target := range desired.Targets(rec) {
		_ = registry.Walk(context.Background(), get, target, add)
	}
	return out
}

// Put caches manifests that a parent sent. The store checks their digests.
func (m Manifests) Put(list []*transferv1.Manifest) error {
	ms := make([]store.Manifest, 0, len(list))
	for _, x := range list {
		ms = append(ms, store.Manifest{MediaType: x.GetMediaType(), Digest: x.GetDigest(), Content: x.GetContent()})
	}
	return m.Store.PutManifests(ms...)
}

// A request for a manifest ends when its connection is silent, and at the latest when a link of 64 kbit/s would
// have carried the largest manifest.
const (
	manifestSilence = 30 * time.Second
	manifestTimeout = 10 * time.Minute
)
