package publish

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// ManifestPushed handles the notification of a manifest without a tag. If the manifest refers to something in
// the catalog, the refs of that are queued.
func (p *Publisher) ManifestPushed(ctx context.Context, repo, digest string) error {
	askedAt := time.Now()
	manifest, err := p.Registry.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrNotFound) {
		return p.handleDeletedContent(ctx, repo, digest) // or it is not shown yet: see announced.go
	}
	if err != nil && !errors.Is(err, registry.ErrUnsupported) {
		return err
	}
	p.Announced.NoteServed(queue.Key{Repository: repo, Digest: digest}, digest, askedAt)
	if err != nil {
		return nil
	}
	parsed, err := registry.ParseManifest(manifest)
	if err != nil || parsed.Subject == nil {
		return nil // it refers to nothing
	}
	p.pushedReferrers.add(repo, parsed.Subject.GetDigest(), &catalogv1.Descriptor{
		MediaType:    manifest.MediaType,
		Digest:       digest,
		Size:         int64(len(manifest.Content)),
		ArtifactType: parsed.ArtifactType,
	})
	p.Registry.NoteSubject(repo, parsed.Subject.GetDigest())
	p.handleChangedSubject(ctx, repo, parsed.Subject.GetDigest(), digest)
	return nil
}

// pushedReferrers are referrers that were pushed to this registry, by subject.
type pushedReferrers struct {
	mu        sync.Mutex
	bySubject map[string][]*catalogv1.Descriptor
	count     int
}

// maxPushedReferrers bounds pushedReferrers. Referrers that the registry lists are found without it.
const maxPushedReferrers = 10_000

func (r *pushedReferrers) add(repo, subject string, referrer *catalogv1.Descriptor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := repo + "@" + subject
	if slices.ContainsFunc(r.bySubject[key], func(x *catalogv1.Descriptor) bool { return x.GetDigest() == referrer.GetDigest() }) {
		return
	}
	if r.bySubject == nil || r.count >= maxPushedReferrers {
		r.bySubject = map[string][]*catalogv1.Descriptor{}
		r.count = 0
	}
	r.bySubject[key] = append(r.bySubject[key], referrer)
	r.count++
}

func (r *pushedReferrers) get(repo, subject string) []*catalogv1.Descriptor {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.bySubject[repo+"@"+subject])
}

// handleChangedSubject queues the refs whose records contain a manifest. referrer is the one that was pushed, or empty.
func (p *Publisher) handleChangedSubject(ctx context.Context, repo, subject, referrer string) {
	p.referrerChanges.note(repo) // first, so that a record which is not in the catalog yet finds it
	for rec := range p.Desired.Catalog().Repository(repo) {
		if !catalog.Tombstone(rec) && !p.isDelivering(rec, referrer) && p.Content.IsUnder(ctx, rec, subject) {
			p.Queue.Add(queue.Key{Repository: repo, Tag: rec.GetTag()})
		}
	}
	if p.Config.Headquarters() {
		p.queuePromoted(ctx, repo, subject)
	}
}

// isDelivering reports whether a referrer belongs to a record that is on its way to this registry. Harbor also reports the
// agent's own puts, so each attempt for a tag that waits would otherwise cause the next one.
func (p *Publisher) isDelivering(rec *catalogv1.Record, referrer string) bool {
	if state := p.Refs.Pending(catalog.RefOf(rec)).GetState(); state != refs.Delivering && state != refs.Waiting {
		return false
	}
	isReferrer := func(d *catalogv1.Descriptor) bool { return d.GetDigest() == referrer }
	return slices.ContainsFunc(catalog.Content(rec), func(image catalog.Target) bool {
		return slices.ContainsFunc(image.Referrers, isReferrer)
	})
}
