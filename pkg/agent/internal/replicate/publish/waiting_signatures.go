package publish

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// cosign can store a signature under a tag that names the signed image, its subject. Where a policy requires a
// verifier, such a tag needs no verdict of its own, but waits until its subject is published.

// maxWaitingSignatures is the number of waiting tags that the publisher remembers. The next sweep finds the others.
const maxWaitingSignatures = 1024

// checkSubjectPublished returns an error if the tag of a signature, which has the given digest, must wait for its
// subject.
func (p *Publisher) checkSubjectPublished(ref catalog.Ref, digest string) error {
	// The tag is noted before the catalog is read, so that QueueSignaturesOf can't miss a record that arrives just now.
	p.waitingSignatures.Add(ref, struct{}{})
	if p.hasOrHad(ref.Repository, catalog.SignedDigest(ref.Tag)) {
		p.waitingSignatures.Remove(ref)
		return nil
	}

	p.Admission.NoteSignature(ref, digest)
	return &causes.SubjectError{Ref: ref}
}

// lacksSubject reports whether a ref is the tag of a signature that must wait for its subject.
func (p *Publisher) lacksSubject(ref catalog.Ref) bool {
	subject := catalog.SignedDigest(ref.Tag)
	return subject != "" && p.requiresVerifier(ref.Repository) && !p.hasOrHad(ref.Repository, subject)
}

// hasOrHad reports whether a record of a repository has or had a manifest.
func (p *Publisher) hasOrHad(repo, digest string) bool {
	// The record of a purge names its image even if that was never published.
	if p.Desired.Catalog().Purged(repo, digest) {
		return false
	}

	for rec := range p.Desired.Catalog().Repository(repo) {
		if slices.Contains(p.manifestsOf(rec), digest) {
			return true
		}
	}
	return false
}

// manifestsOf returns the digests of a record's images, of their platforms and referrers, and of its earlier images.
func (p *Publisher) manifestsOf(rec *catalogv1.Record) []string {
	digests := slices.Clone(rec.GetHistory())
	for _, image := range catalog.Images(rec) {
		digests = append(digests, image.Descriptor.GetDigest())
		if desired.IsIndex(image.Descriptor) {
			digests = append(digests, p.Content.Manifests(image.Descriptor.GetDigest())...)
		}
		for _, referrer := range image.Referrers {
			digests = append(digests, referrer.GetDigest())
		}
	}
	return digests
}

// QueueSignaturesOf queues the signatures that have waited for a record.
func (p *Publisher) QueueSignaturesOf(rec *catalogv1.Record) {
	isElsewhere := func(ref catalog.Ref) bool { return ref.Repository != rec.GetRepository() }
	waiting := slices.DeleteFunc(p.waitingSignatures.Keys(), isElsewhere)
	if len(waiting) == 0 {
		return
	}

	published := p.manifestsOf(rec)
	for _, ref := range waiting {
		if slices.Contains(published, catalog.SignedDigest(ref.Tag)) {
			p.Queue.Add(queue.KeyOf(ref))
		}
	}
}
