package deliver

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A tag may move several times while a master is away. Clients behind the load balancer pull these images by their digests,
// so the master fetches each one that it has skipped, as long as the record names it and another master has it.
//
// They come before the tag, since retention rules take the last push for the newest image. But they hold up neither a rollout
// nor a push here, and one that can't be had now does not hold up the tag: the store lists it, and the ref's worker tries again.

const (
	skippedKeys = "skipped/"
	// skippedRetry is the time until that next attempt.
	skippedRetry = 30 * time.Second
)

// skippedImages has the digests that are still to be fetched for each ref, the oldest first.
type skippedImages struct {
	mu    sync.Mutex
	byRef map[catalog.Ref][]string
}

func (s *skippedImages) get(ref catalog.Ref) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byRef[ref]
}

func (s *skippedImages) set(ref catalog.Ref, digests []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(digests) == 0 {
		delete(s.byRef, ref)
		return
	}
	if s.byRef == nil {
		s.byRef = map[catalog.Ref][]string{}
	}
	s.byRef[ref] = digests
}

// LoadSkipped queues the refs whose skipped images an earlier run has not fetched.
func (dr *Deliverer) LoadSkipped() error {
	stored, err := dr.Store.Values(skippedKeys)
	for name, digests := range stored {
		repo, tag, _ := strings.Cut(name, ":")
		ref := catalog.Ref{Repository: repo, Tag: tag}
		dr.skipped.set(ref, strings.Fields(string(digests)))
		dr.Queue.Add(queue.KeyOf(ref))
	}
	return err
}

// LacksSkipped reports whether a skipped image is still to be fetched.
func (dr *Deliverer) LacksSkipped() bool {
	dr.skipped.mu.Lock()
	defer dr.skipped.mu.Unlock()
	return len(dr.skipped.byRef) > 0
}

// NoteSkipped lists the earlier images of a record that this registry has never had. Their place in the history does not show
// whether they came after the image that the tag has here: an image moves to the front while a release names it.
func (dr *Deliverer) NoteSkipped(wanted *catalogv1.Record) error {
	if !dr.Desired.HasOtherMaster() || catalog.TagDigest(wanted) == "" {
		return nil
	}
	ref := catalog.RefOf(wanted)
	listed := dr.skippedStillWanted(ref)
	for _, digest := range slices.Backward(wanted.GetHistory()) {
		if !slices.Contains(listed, digest) && !dr.everHadImage(ref.Repository, digest) {
			listed = append(listed, digest)
		}
	}
	return dr.storeSkipped(ref, listed)
}

// skippedStillWanted returns the listed images of a ref that its record names, except for purged ones.
func (dr *Deliverer) skippedStillWanted(ref catalog.Ref) []string {
	_, wanted := dr.Desired.Record(ref)
	return slices.DeleteFunc(slices.Clone(dr.skipped.get(ref)), func(digest string) bool {
		// This member may not have applied the record of its own push yet.
		isNamed := slices.Contains(wanted.GetHistory(), digest) || digest == catalog.TagDigest(wanted)
		return wanted.GetDeleted() || !isNamed || dr.Desired.Catalog().Purged(ref.Repository, digest)
	})
}

// FetchSkipped fetches the listed images of a ref. It returns a *refs.Wait if some are left.
func (dr *Deliverer) FetchSkipped(ctx context.Context, ref catalog.Ref) error {
	if len(dr.skipped.get(ref)) == 0 {
		return nil
	}
	_, wanted := dr.Desired.Record(ref)
	for left := dr.skippedStillWanted(ref); ; left = left[1:] {
		if err := dr.storeSkipped(ref, left); err != nil || len(left) == 0 {
			return err
		}
		if _, current := dr.Desired.Record(ref); current.GetRevision() != wanted.GetRevision() {
			return causes.ErrChanged // it may be a rollback, which goes first
		}
		err := dr.fetchSkippedImage(ctx, wanted, left[0])
		switch {
		case err == nil:
		case refs.WaitsFor(err, queue.Permit):
			return err
		case errors.As(err, new(*registry.Error)) && causes.LastsForImage(dr.Tracer.Explain(ref, err)):
			dr.Events.ReportError("Lost", ref.String(), "its earlier image "+left[0]+" stays only at another master: ", err)
		default:
			dr.Logger.Debug("an earlier image was not fetched", "ref", ref.String(), "digest", left[0], "error", err)
			return &refs.Wait{For: queue.Timeout, After: skippedRetry}
		}
	}
}

// everHadImage reports whether a repository is known to have had an image. If somebody has deleted it, it must not return.
func (dr *Deliverer) everHadImage(repo, digest string) bool {
	had, err := dr.Store.Marked(repo, store.HasManifest, digest)
	return err == nil && had
}

func (dr *Deliverer) storeSkipped(ref catalog.Ref, digests []string) error {
	var value []byte
	if len(digests) > 0 {
		value = []byte(strings.Join(digests, " "))
	}
	if slices.Equal(digests, dr.skipped.get(ref)) {
		return nil
	}
	if err := dr.Store.PutValue(skippedKeys+ref.String(), value); err != nil {
		return err
	}
	dr.skipped.set(ref, digests)
	return nil
}

// fetchSkippedImage puts an earlier image of a record without a tag.
func (dr *Deliverer) fetchSkippedImage(ctx context.Context, wanted *catalogv1.Record, digest string) error {
	ref := catalog.RefOf(wanted)
	image, err := dr.Remote.FindAtOtherMaster(ctx, ref.Repository, digest)
	if image.Descriptor == nil {
		return err
	}
	earlier := &catalogv1.Record{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Revision:   wanted.GetRevision(),
		Target:     image.Descriptor,
		Referrers:  image.Referrers,
	}
	d := newDelivery(dr, order{kind: kindUntagged, ref: ref, wanted: earlier, worker: ref})
	return d.carryOut(ctx)
}
