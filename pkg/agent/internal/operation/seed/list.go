package seed

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// ListSeed implements the SeedService. It lists the images that a group below lacks, or that this site lacks
// if the request names no group. A request for a group below is forwarded to the leader, because only the
// leader knows what that group reports. A request without a group is forwarded to the member that imports.
func (s *Service) ListSeed(req *seedv1.ListSeedRequest, out grpc.ServerStreamingServer[seedv1.ListSeedResponse]) error {
	group := strings.TrimRight(req.GetGroup(), "/")
	site := s.importer()
	if group != "" {
		// The agent that the client has called will also send the content, so that agent needs a registry. An
		// agent that gets a forwarded call only lists, and may be a witness.
		if err := s.requireRegistry(); err != nil && !peers.Forwarded(out.Context()) {
			return err
		}
		site = s.Node.Roster().Root // the leader
	}

	client, ctx, err := s.clientFor(out.Context(), site)
	if err != nil {
		return err
	}
	if isForOtherMember := client != nil; isForOtherMember {
		remote, err := client.ListSeed(ctx, req)
		if err != nil {
			return err
		}
		return copyStream(remote.Recv, out.Send)
	}

	return s.sendList(ctx, group, out.Send)
}

// sendList sends the images that a group below lacks, or that this site lacks if group is empty.
func (s *Service) sendList(ctx context.Context, group string, send func(*seedv1.ListSeedResponse) error) (err error) {
	var needs []need
	if group == "" {
		needs, err = s.needsHere()
	} else {
		needs, err = s.needsBelow(group)
	}
	if err != nil || len(needs) == 0 {
		return err
	}

	// First mark all blobs that the group has, since any image may share them.
	l := &lister{
		Service:   s,
		group:     group,
		snap:      s.Node.Catalog(),
		skipBlobs: map[string]bool{},
		denied:    map[string]bool{},
	}
	for _, n := range needs {
		l.excludeDelivered(ctx, n)
	}
	for _, n := range needs {
		if err := l.list(ctx, n, send); err != nil {
			return err
		}
	}
	return nil
}

// fetchedImages returns the images of a record that sites fetch. They include staged images, but no image that
// has expired or was purged.
func fetchedImages(snap *catalog.Snapshot, record *catalogv1.Record) []catalog.Target {
	return slices.DeleteFunc(catalog.Content(record), func(t catalog.Target) bool {
		digest := t.Descriptor.GetDigest()
		// Either the whole record has expired, or only the image that groups get by default.
		isExpired := catalog.Optional(record) || digest == catalog.ExpiredBase(record)
		return isExpired || snap.Purged(record.GetRepository(), digest)
	})
}

// topManifests returns the descriptors of an image and of its referrers.
func topManifests(t catalog.Target) []*catalogv1.Descriptor {
	return append([]*catalogv1.Descriptor{t.Descriptor}, t.Referrers...)
}

// imageParts are the manifests, the blobs and the foreign layers of an image. A foreign layer is one that a
// registry need not store. Each digest occurs once.
type imageParts struct{ manifests, blobs, foreign []*catalogv1.Descriptor }

// partsOf returns the parts of top, which is an image or a referrer of record. Each entry of platforms is one
// site's selection, such as "linux/amd64 linux/arm64". The result has the parts that any of the selections needs,
// so it is empty if platforms is empty. After an error, it returns the parts that it has found so far.
func (s *Service) partsOf(
	ctx context.Context, record *catalogv1.Record, top *catalogv1.Descriptor, platforms []string,
) (imageParts, error) {
	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		return s.readManifest(ctx, record, top, digest)
	}

	var all imageParts
	seen := map[string]bool{}
	collect := func(_ *registry.Descriptor, m registry.Manifest, p registry.Parsed) error {
		manifest := &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))}
		all.manifests = appendUnseen(all.manifests, seen, manifest)
		all.blobs = appendUnseen(all.blobs, seen, p.Blobs...)
		all.foreign = appendUnseen(all.foreign, seen, p.Foreign...)
		return nil
	}

	for _, names := range platforms {
		selector, _ := registry.ParsePlatforms(strings.Fields(names)) // an invalid selection selects all platforms
		if err := selector.Walk(ctx, get, top, collect); err != nil {
			return all, err
		}
	}
	return all, nil
}

// readManifest reads a manifest of top from this site, or else from other sites.
func (s *Service) readManifest(
	ctx context.Context, record *catalogv1.Record, top *catalogv1.Descriptor, digest string,
) (registry.Manifest, error) {
	if m, err := s.Content.Local.ReadManifest(ctx, record.GetRepository(), digest); err == nil {
		return registry.Manifest(m), nil
	}

	req := transfer.Request{
		Repository: record.GetRepository(),
		Tag:        record.GetTag(),
		Revision:   record.GetRevision(),
		Root:       top.GetDigest(),
	}
	m, err := s.Content.ManifestFromPeers(ctx, req.Purpose(), digest)
	return registry.Manifest(m), err
}

// appendUnseen appends the descriptors whose digests are not in seen to list, and adds these digests to seen.
func appendUnseen(list []*catalogv1.Descriptor, seen map[string]bool, more ...*catalogv1.Descriptor) []*catalogv1.Descriptor {
	for _, d := range more {
		if !seen[d.GetDigest()] {
			seen[d.GetDigest()] = true
			list = append(list, d)
		}
	}
	return list
}

// lister holds the state of one call of ListSeed.
type lister struct {
	*Service
	group string // It is empty if the list is for this site.
	snap  *catalog.Snapshot

	// skipBlobs has the digests of the blobs to leave out of further responses: those that were already
	// listed, and those that the group has.
	skipBlobs map[string]bool
	// denied has the repositories that the caller may not read.
	denied map[string]bool
}

// excludeDelivered adds the blobs of a record to skipBlobs, for the platforms that the group already has. It
// ignores errors. At worst, the list then has blobs that the group does not need.
func (l *lister) excludeDelivered(ctx context.Context, n need) {
	for _, t := range fetchedImages(l.snap, n.record) {
		for _, top := range topManifests(t) {
			p, _ := l.partsOf(ctx, n.record, top, n.presentPlatforms)
			for _, b := range p.blobs {
				l.skipBlobs[b.GetDigest()] = true
			}
		}
	}
}

// list sends a response for each image of a record that sites lack, and for each of the image's referrers.
func (l *lister) list(ctx context.Context, n need, send func(*seedv1.ListSeedResponse) error) error {
	ref := catalog.RefOf(n.record)
	images := fetchedImages(l.snap, n.record)
	if len(n.lackingPlatforms) == 0 || len(images) == 0 || l.denied[ref.Repository] {
		return nil
	}

	// A list for another group requires the right to publish the repository. A refusal is sent once for each
	// repository.
	if l.group != "" {
		if err := guard.Allow(ctx, access.Action{Verb: access.Publish, Repositories: []string{ref.Repository}}); err != nil {
			l.denied[ref.Repository] = true
			return send(&seedv1.ListSeedResponse{Ref: ref.Repository, Problem: status.Convert(err).Message()})
		}
	}

	for _, t := range images {
		for _, top := range topManifests(t) {
			// Root is the top manifest, and Tagged is set if the group's tag should point to it.
			image := &seedv1.ListSeedResponse{
				Ref:    ref.String(),
				Root:   top,
				Tagged: top.GetDigest() == catalog.ShownBy(n.record, l.group),
			}
			if p, err := l.partsOf(ctx, n.record, top, n.lackingPlatforms); err != nil {
				image.Problem = "its manifests can't be read: " + wording.Error(err)
			} else {
				image.Manifests = p.manifests
				image.Blobs = l.takeUnlisted(p)
			}
			if err := send(image); err != nil {
				return err
			}
		}
	}
	return nil
}

// takeUnlisted returns the blobs of an image that belong in the list, and adds them to skipBlobs. A foreign
// layer belongs in the list only if this site has it.
func (l *lister) takeUnlisted(p imageParts) (blobs []*catalogv1.Descriptor) {
	for i, b := range slices.Concat(p.blobs, p.foreign) {
		if l.skipBlobs[b.GetDigest()] {
			continue
		}

		repos, _ := l.Content.Local.Store.BlobRepositories(b.GetDigest())
		isHere := len(repos) > 0
		isForeign := i >= len(p.blobs)
		if isHere && l.group == "" {
			continue // the list is for this site, which has the blob
		}
		if isForeign && !isHere {
			continue
		}

		l.skipBlobs[b.GetDigest()] = true
		blobs = append(blobs, b)
	}
	return blobs
}
