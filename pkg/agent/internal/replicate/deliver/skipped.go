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

// Headquarters can have several registries, the masters, behind a load balancer. A tag may move several times
// while one master is offline, so that this master skips some images. Clients may pull those images by their
// digests from any master. So the master fetches each skipped image, as long as the record lists it and
// another master has it.
//
// The skipped images are put before the tag, since retention rules treat the last push as the newest image.
// But they delay neither a rollout nor a push to this master. An image that can't be fetched now does not
// delay the tag either: it stays listed in the store, and the worker of the ref tries again later.

const (
	// skippedKeyPrefix is the prefix of the store's keys for the lists of skipped images.
	skippedKeyPrefix = "skipped/"
	// skippedRetry is the pause after a failed attempt to fetch a skipped image.
	skippedRetry = 30 * time.Second
)

// skippedImages lists for each ref the digests of the skipped images that are still to be fetched, the oldest
// first. It is a copy in memory of the lists in the store.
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

// LoadSkipped reads the lists of skipped images that an earlier run of the agent has left in the store, and
// queues their refs.
func (dr *Deliverer) LoadSkipped() error {
	stored, err := dr.Store.Values(skippedKeyPrefix)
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

// NoteSkipped adds the earlier images of a record that this registry has never had to the list of skipped
// images.
//
// It checks the whole history of the record, and does not stop at the image that the tag has here. The history
// is not strictly ordered by age, because an image moves to its front while a release names that image.
func (dr *Deliverer) NoteSkipped(wanted *catalogv1.Record) error {
	isDeleted := catalog.TagDigest(wanted) == ""
	if !dr.Desired.HasOtherMaster() || isDeleted {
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

// skippedStillWanted returns the skipped images of a ref that its current record still lists, except for
// purged images.
func (dr *Deliverer) skippedStillWanted(ref catalog.Ref) []string {
	_, wanted := dr.Desired.Record(ref)
	return slices.DeleteFunc(slices.Clone(dr.skipped.get(ref)), func(digest string) bool {
		// The current image counts, too, since this member may not have applied the record of its own push
		// yet.
		isNamed := slices.Contains(wanted.GetHistory(), digest) || digest == catalog.TagDigest(wanted)
		return wanted.GetDeleted() || !isNamed || dr.Desired.Catalog().Purged(ref.Repository, digest)
	})
}

// FetchSkipped fetches the skipped images of a ref, the oldest first. It returns a *refs.Wait if some of them
// must be tried again later.
func (dr *Deliverer) FetchSkipped(ctx context.Context, ref catalog.Ref) error {
	if len(dr.skipped.get(ref)) == 0 {
		return nil
	}

	_, wanted := dr.Desired.Record(ref)
	digests := dr.skippedStillWanted(ref)
	if err := dr.storeSkipped(ref, digests); err != nil {
		return err
	}

	for i, digest := range digests {
		if _, current := dr.Desired.Record(ref); current.GetRevision() != wanted.GetRevision() {
			// The new record may be a rollback, which must go first.
			return causes.ErrChanged
		}
		if err := dr.fetchOrGiveUp(ctx, ref, wanted, digest); err != nil {
			return err
		}
		// Store what is left, so that a later attempt continues there.
		if err := dr.storeSkipped(ref, digests[i+1:]); err != nil {
			return err
		}
	}
	return nil
}

// fetchOrGiveUp fetches one skipped image. It returns nil if the image needs no further attempt, and otherwise a
// *refs.Wait.
func (dr *Deliverer) fetchOrGiveUp(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, digest string) error {
	err := dr.fetchSkippedImage(ctx, wanted, digest)
	if err == nil || refs.WaitsFor(err, queue.Permit) {
		return err
	}

	isRefusedForGood := errors.As(err, new(*registry.Error)) && causes.LastsForImage(dr.Tracer.Explain(ref, err))
	if isRefusedForGood {
		dr.Events.ReportError("Lost", ref.String(), "its earlier image "+digest+" stays only at another master: ", err)
		return nil
	}
	dr.Logger.Debug("an earlier image was not fetched", "ref", ref.String(), "digest", digest, "error", err)
	return &refs.Wait{For: queue.Timeout, After: skippedRetry}
}

// everHadImage reports whether the store lists the image in the repository. That includes an image that
// somebody has deleted from the registry, which must not be fetched again.
func (dr *Deliverer) everHadImage(repo, digest string) bool {
	had, err := dr.Store.Marked(repo, store.HasManifest, digest)
	return err == nil && had
}

// storeSkipped replaces the list of a ref's skipped images, in the store and in memory.
func (dr *Deliverer) storeSkipped(ref catalog.Ref, digests []string) error {
	var value []byte // nil deletes the list
	if len(digests) > 0 {
		value = []byte(strings.Join(digests, " "))
	}
	if slices.Equal(digests, dr.skipped.get(ref)) {
		return nil
	}

	if err := dr.Store.PutValue(skippedKeyPrefix+ref.String(), value); err != nil {
		return err
	}
	dr.skipped.set(ref, digests)
	return nil
}

// fetchSkippedImage fetches an earlier image of a record from another master, and puts it without a tag. It
// returns nil without fetching if no other master has the image.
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
	d := newDelivery(dr, order{kind: kindUntagged, ref: ref, wanted: earlier, workerRef: ref})
	return d.carryOut(ctx)
}
