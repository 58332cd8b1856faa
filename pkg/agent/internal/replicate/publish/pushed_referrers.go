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

// ManifestPushed handles the notification about a manifest without a tag. The manifest may be a referrer, such
// as a signature, which is attached to another manifest, its subject. ManifestPushed then queues the refs
// whose images contain the subject. If the registry does not have the manifest, it handles that as a deletion.
func (p *Publisher) ManifestPushed(ctx context.Context, repo, digest string) error {
	askedAt := time.Now()
	manifest, err := p.Registry.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrNotFound) {
		// Treat the manifest as deleted. If the registry only does not serve it yet, the checks in
		// announced.go queue it again when it appears.
		return p.handleDeletedContent(ctx, repo, digest)
	}
	hasUnsupportedType := errors.Is(err, registry.ErrUnsupported)
	if err != nil && !hasUnsupportedType {
		return err
	}

	// The registry has the manifest, so the checks for its arrival can end.
	p.Announced.NoteServed(queue.Key{Repository: repo, Digest: digest}, digest, askedAt)
	if hasUnsupportedType {
		return nil
	}

	parsed, err := registry.ParseManifest(manifest)
	if err != nil || parsed.Subject == nil {
		return nil // The manifest is not a referrer.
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

// pushedReferrers remembers the referrers whose pushes this registry has reported, since its lists of
// referrers may lack them.
type pushedReferrers struct {
	mu sync.Mutex
	// bySubject has the referrers for each "repository@digest" of a subject.
	bySubject map[string][]*catalogv1.Descriptor
	// count is the total number of referrers in bySubject.
	count int
}

// maxPushedReferrers is the number of referrers at which pushedReferrers forgets all of them. The referrers
// that the registry lists are still found then.
const maxPushedReferrers = 10_000

// add remembers a referrer of a subject, unless it is already known.
func (r *pushedReferrers) add(repo, subject string, referrer *catalogv1.Descriptor) {
	r.mu.Lock()
	defer r.mu.Unlock()

	key := repo + "@" + subject
	isSame := func(d *catalogv1.Descriptor) bool { return d.GetDigest() == referrer.GetDigest() }
	if slices.ContainsFunc(r.bySubject[key], isSame) {
		return
	}

	if r.bySubject == nil || r.count >= maxPushedReferrers {
		r.bySubject = map[string][]*catalogv1.Descriptor{}
		r.count = 0
	}
	r.bySubject[key] = append(r.bySubject[key], referrer)
	r.count++
}

// get returns a copy of the remembered referrers of a subject.
func (r *pushedReferrers) get(repo, subject string) []*catalogv1.Descriptor {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.bySubject[repo+"@"+subject])
}

// handleChangedSubject handles a change of the referrers of the manifest subject. It queues the refs whose
// images contain that manifest. referrer is the digest of the pushed referrer, or empty if that is not known.
func (p *Publisher) handleChangedSubject(ctx context.Context, repo, subject, referrer string) {
	// The change is noted before the catalog is read, so that it is not missed for a record that arrives just
	// now: see own_records.go.
	p.referrerChanges.note(repo)
	p.Admission.NoteReferrers(repo, subject)

	for rec := range p.Desired.Catalog().Repository(repo) {
		if catalog.Tombstone(rec) || p.isDelivering(rec, referrer) {
			continue
		}
		if p.Content.IsUnder(ctx, rec, subject) { // The subject is one of the record's manifests.
			p.Queue.Add(queue.Key{Repository: repo, Tag: rec.GetTag()})
		}
	}

	// An image that was promoted from this repository into another one gets the new referrer, too.
	if p.Config.Headquarters() {
		p.queuePromoted(ctx, repo, subject)
	}
}

// isDelivering reports whether a referrer belongs to a record that is being delivered to this registry. The
// notification of such a referrer must not queue the ref. Harbor also reports the agent's own puts, so each
// attempt for a waiting tag would otherwise cause the next attempt.
func (p *Publisher) isDelivering(rec *catalogv1.Record, referrer string) bool {
	state := p.Refs.Pending(catalog.RefOf(rec)).GetState()
	if state != refs.Delivering && state != refs.Waiting {
		return false
	}

	isReferrer := func(d *catalogv1.Descriptor) bool { return d.GetDigest() == referrer }
	return slices.ContainsFunc(catalog.Content(rec), func(image catalog.Target) bool {
		return slices.ContainsFunc(image.Referrers, isReferrer)
	})
}
