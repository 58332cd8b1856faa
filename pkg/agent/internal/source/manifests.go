package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/digests"
	"github.com/fanout-io/fanout/internal/liveness"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// LocalManifest returns a manifest from the cache or this site's registry.
func (f *Finder) LocalManifest(ctx context.Context, repo, digest string) (store.Manifest, error) {
	m, err := f.Store.Manifest(digest)
	if err == nil || !errors.Is(err, store.ErrNotFound) {
		return m, err
	}
	if f.Registry == nil {
		return m, fmt.Errorf("manifest %s: %w", digest, transfer.ErrNotFound)
	}
	rm, err := f.Registry.Manifest(ctx, repo, digest)
	if err != nil {
		return m, fmt.Errorf("manifest %s: %w", digest, transferError(err))
	}
	m = store.Manifest(rm)
	if err := f.keepManifest(m); err != nil {
		return m, err
	}
	if err := f.Store.MarkManifests(repo, store.Held, digest); err != nil && !errors.Is(err, store.ErrNoSpace) {
		return m, err
	}
	return m, nil
}

// keepManifest caches a manifest. If the disk is full, the manifest is used without that.
func (f *Finder) keepManifest(m store.Manifest) error {
	err := f.Store.PutManifests(m)
	if errors.Is(err, store.ErrNoSpace) {
		f.Logger.Debug("a manifest was not cached", "digest", m.Digest, "error", err)
		return nil
	}
	return err
}

// ServeManifest returns a manifest that another site requested. It is the Manifests of transfer.ServerConfig.
func (f *Finder) ServeManifest(
	ctx context.Context, req *transferv1.ManifestsRequest, digest string,
) (store.Manifest, error) {
	if f.isLayer(req.GetPurpose().GetRoot(), digest) {
		// Earlier versions request the layers in an index as manifests. The registry would read the whole layer.
		return store.Manifest{}, &transfer.OlderVersionError{Site: req.GetCaller().GetSite(), What: transfer.BuildCaches}
	}
	var elsewhere findManifest
	if !req.GetAtHand() {
		elsewhere = func(ctx context.Context, digest string) (store.Manifest, error) {
			return f.manifestFor(ctx, req.GetCaller(), req.GetPurpose(), digest)
		}
	}
	return f.manifestOr(ctx, req.GetPurpose().GetRepository(), digest, elsewhere)
}

// findManifest returns a manifest that this site lacks.
type findManifest func(ctx context.Context, digest string) (store.Manifest, error)

// manifestOr returns a manifest from this site, or else from elsewhere, if that is set. A registry that can't be read
// now holds up no other site.
func (f *Finder) manifestOr(
	ctx context.Context, repo, digest string, elsewhere findManifest,
) (store.Manifest, error) {
	answering, answered := f.whileAnswering(ctx)
	m, err := f.LocalManifest(answering, repo, digest)
	answered()
	if err == nil || elsewhere == nil {
		return m, err
	}
	other, oerr := elsewhere(ctx, digest)
	if errors.Is(oerr, transfer.ErrNotFound) && !errors.Is(err, transfer.ErrNotFound) {
		return m, err // this registry may have it
	}
	return other, oerr
}

// manifestFor returns a manifest that is not here, for another site. A group above gets it from this group or
// below. A group below, and a member if this site is the carrier, gets it from any source: a member learns of
// a record at the same moment as this site, before the content is here.
func (f *Finder) manifestFor(
	ctx context.Context, c *transferv1.Caller, p *transferv1.Purpose, digest string,
) (store.Manifest, error) {
	switch sameGroup := c.GetGroup() == f.Config.Group; {
	case strings.HasPrefix(f.Config.Group, c.GetGroup()+"/"), sameGroup && f.Config.Headquarters() && f.Node.IsRoot():
		return f.nearbyManifest(ctx, p, digest)
	case !sameGroup, f.Node.Roster().IsCarrier && !f.Config.Headquarters():
		return f.ManifestFromPeers(ctx, p, digest)
	}
	return store.Manifest{}, fmt.Errorf("manifest %s: %w", digest, transfer.ErrNotFound)
}

// ManifestFromPeers requests a manifest from the sources that would be asked for a blob. It is checked and
// cached, and simultaneous calls for it send one request.
func (f *Finder) ManifestFromPeers(ctx context.Context, p *transferv1.Purpose, digest string) (store.Manifest, error) {
	done, err := f.asking.Take(ctx, digest)
	if err != nil {
		return store.Manifest{}, err
	}
	defer done()
	if m, err := f.Store.Manifest(digest); err == nil || !errors.Is(err, store.ErrNotFound) {
		return m, err
	}
	sources, err := f.Sources(ctx, requestOf(p, digest))
	below := f.ChildrenWith(p.GetRepository())
	if err != nil && len(below) == 0 {
		return store.Manifest{}, cmp.Or(f.checkOrigin(refOf(p)), err)
	}
	return f.AskManifests(ctx, append(sources, below...), p, digest, false)
}

// AskManifests requests a manifest from one source after the other. With atHand, a source does not request it
// from others.
func (f *Finder) AskManifests(
	ctx context.Context, sources []transfer.Source, p *transferv1.Purpose, digest string, atHand bool,
) (store.Manifest, error) {
	all := &transfer.SourcesError{Digest: digest}
	for _, s := range sources {
		m, err := f.AskManifest(ctx, s, p, digest, atHand)
		if err == nil {
			return m, nil
		}
		all.Sources, all.Errs = append(all.Sources, s), append(all.Errs, err)
	}
	if away := f.checkOrigin(refOf(p)); away != nil && !atHand {
		all.Sources, all.Errs = append(all.Sources, transfer.Source{}), append(all.Errs, away)
	}
	return store.Manifest{}, fmt.Errorf("manifest: %w", all)
}

// AskManifest requests a manifest from one source.
func (f *Finder) AskManifest(
	ctx context.Context, s transfer.Source, p *transferv1.Purpose, digest string, atHand bool,
) (store.Manifest, error) {
	client, err := f.DialTransfer(ctx, s.Addr)
	if err != nil {
		return store.Manifest{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
	defer cancel()
	stream, err := client.Manifests(ctx, &transferv1.ManifestsRequest{
		Caller: f.Caller(), Purpose: p, Digests: []string{digest}, AtHand: atHand,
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
	return m, f.keepManifest(m)
}

// Manifests lets the tree send manifests along with records, and cache those that a parent sent.
type Manifests struct{ Finder *Finder }

// maxSentAlong bounds the bytes of the manifests that are sent along with one record.
const maxSentAlong = 1 << 20

// errEnough ends a walk through manifests. The receiver requests the rest.
var errEnough = errors.New("enough manifests")

// Closure returns the cached manifests under a record, up to maxSentAlong.
func (m Manifests) Closure(rec *catalogv1.Record) []*transferv1.Manifest {
	var out []*transferv1.Manifest
	size := 0
	get := func(_ context.Context, digest string) (registry.Manifest, error) {
		sm, err := m.Finder.Store.Manifest(digest)
		return registry.Manifest(sm), err
	}
	add := func(_ *registry.Descriptor, m registry.Manifest, _ registry.Parsed) error {
		if size += len(m.Content); size > maxSentAlong {
			return errEnough
		}
		if digests.Long(m.Digest) {
			return nil // earlier versions reject it here; the receiver requests it
		}
		out = append(out, &transferv1.Manifest{MediaType: m.MediaType, Digest: m.Digest, Content: m.Content})
		return nil
	}
	for _, root := range local.Roots(rec) {
		_ = registry.Walk(context.Background(), get, root, add)
	}
	return out
}

// Put caches manifests that a parent sent. The store checks their digests.
func (m Manifests) Put(list []*transferv1.Manifest) error {
	ms := make([]store.Manifest, 0, len(list))
	for _, x := range list {
		ms = append(ms, store.Manifest{MediaType: x.GetMediaType(), Digest: x.GetDigest(), Content: x.GetContent()})
	}
	return m.Finder.Store.PutManifests(ms...)
}

// A request for a manifest ends when its connection is silent, and at the latest when a link of 64 kbit/s would
// have carried the largest manifest.
const (
	manifestSilence = 30 * time.Second
	manifestTimeout = 10 * time.Minute
)

// nearbyManifest requests a manifest from the other members, and then from groups below.
func (f *Finder) nearbyManifest(ctx context.Context, p *transferv1.Purpose, digest string) (store.Manifest, error) {
	p = f.withKnownRevision(p)
	m, err := f.AskManifests(ctx, f.otherMembers(), p, digest, true)
	if err == nil {
		return m, nil
	}
	return f.AskManifests(ctx, f.ChildrenWith(p.GetRepository()), p, digest, false)
}
