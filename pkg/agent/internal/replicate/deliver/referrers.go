package deliver

import (
	"context"
	"errors"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/store"
)

// unlistedReferrers collects the referrers (such as signatures and SBOMs) that were put into a registry that
// does not list them by itself. The agent maintains the list for each subject, the manifest to which they
// refer. It adds them in batches, because each change reads and writes the whole list.
type unlistedReferrers struct {
	mu        sync.Mutex
	bySubject map[string][]string // the digests of the referrers, by the digest of their subject
}

func (l *unlistedReferrers) add(subject, digest string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bySubject == nil {
		l.bySubject = map[string][]string{}
	}
	l.bySubject[subject] = append(l.bySubject[subject], digest)
}

// take returns the collected referrers by subject, and empties the collection.
func (l *unlistedReferrers) take() map[string][]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	taken := l.bySubject
	l.bySubject = nil
	return taken
}

// putReferrer puts the manifest of a referrer. If the registry does not list it by itself, listReferrers later
// adds it to the list of its subject.
func (d *delivery) putReferrer(ctx context.Context, digest string) error {
	m, err := d.manifest(ctx, digest)
	if err != nil {
		return err
	}
	listed, err := d.deliverer.Registry.PutReferrer(ctx, d.progress.repo, m)
	if err != nil {
		return err
	}
	if err := d.deliverer.Store.MarkManifests(d.progress.repo, store.HasManifest, digest); err != nil {
		return err
	}

	if listed {
		return d.deliverer.Store.MarkManifests(d.progress.repo, store.Listed, digest)
	}
	d.progress.unlisted.add(d.parsed[digest].Subject, digest)
	return nil
}

// listReferrers adds the referrers that were put to the lists of their subjects. Each list is an index under a
// tag that is derived from the subject's digest. If that tag points to something else, listReferrers only
// emits an event, and the delivery continues.
func (d *delivery) listReferrers(ctx context.Context) error {
	for subject, digests := range d.progress.unlisted.take() {
		if err := d.listUnderSubject(ctx, subject, digests); err != nil {
			return err
		}
	}
	return nil
}

// listUnderSubject adds referrers to the list of one subject, batch by batch.
func (d *delivery) listUnderSubject(ctx context.Context, subject string, digests []string) error {
	for len(digests) > 0 {
		n, err := d.listBatch(ctx, subject, digests)
		if errors.Is(err, registry.ErrNoList) {
			prefix := phrase.Count(len(digests), "referrer") + " can't be listed: "
			d.deliverer.Events.ReportError("ReferrersNotListed", d.ref.String(), prefix, err)
			return nil
		}
		if err != nil {
			return err
		}

		if err := d.deliverer.Store.MarkManifests(d.progress.repo, store.Listed, digests[:n]...); err != nil {
			return err
		}
		digests = digests[n:]
	}
	return nil
}

// maxListedBytes limits the total size of the manifests that are added to a list in one batch.
const maxListedBytes = 8 << 20

// listBatch adds the first referrers in digests to the list of their subject, until their size reaches
// maxListedBytes. It returns their number.
func (d *delivery) listBatch(ctx context.Context, subject string, digests []string) (n int, err error) {
	var manifests []registry.Manifest
	size := 0
	for _, digest := range digests {
		m, err := d.manifest(ctx, digest)
		if err != nil {
			return 0, err
		}
		manifests = append(manifests, m)
		size += len(m.Content)
		if size >= maxListedBytes {
			break
		}
	}
	return len(manifests), d.deliverer.Registry.EnterReferrers(ctx, d.progress.repo, subject, manifests...)
}

// leaveOutReferrer removes a referrer from progress.record if err means that the referrer is invalid. target is
// its digest. Earlier versions of fanout have published such referrers. The image itself is never left out.
func (d *delivery) leaveOutReferrer(target string, err error) (leftOut bool) {
	record := d.progress.record
	i := slices.IndexFunc(record.GetReferrers(), func(referrer *catalogv1.Descriptor) bool {
		return referrer.GetDigest() == target
	})
	if i < 0 || target == d.wanted.GetTarget().GetDigest() || !source.InvalidContent(err) {
		return false
	}

	// The record is shared with the order and its caller, so only a copy may change.
	record = proto.CloneOf(record)
	record.Referrers = slices.Delete(record.Referrers, i, i+1)
	d.progress.record = record

	d.deliverer.Logger.Warn("a referrer is left out", "ref", d.ref.String(), "digest", target, "error", err)
	d.deliverer.Events.ReportError("ReferrerLeftOut", d.ref.String(), "referrer "+target+": ", err)
	return true
}

// leaveOutWrongReferrer removes a referrer from progress.record if err means that one of its blobs has a wrong
// size.
func (d *delivery) leaveOutWrongReferrer(err error) (leftOut bool) {
	var sizeErr *causes.SizeError
	return errors.As(err, &sizeErr) && d.leaveOutReferrer(d.targetOf[sizeErr.Blob], err)
}
