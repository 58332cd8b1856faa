package deliver

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file decides whether a delivery may fetch content. There are two requirements.
//
// The delivery must have a permit from the work queue, which limits how many deliveries wait for the link at
// the same time.
//
// And the registry must be likely to accept the content, so that no bytes cross the link in vain:
//
//   - claimSpace reserves disk space. Such a reservation is called a claim.
//   - checkWritable and checkSpace stop the delivery if the registry has refused an earlier one.
//   - noteRefusal records such a refusal. A refusal for lack of space is called a shortage.
//
// Where a function returns a *refs.Wait, nothing has failed: the ref is tried again after the event that the
// wait names.

// noPermit is the wait of a delivery that got no permit.
var noPermit = &refs.Wait{For: queue.Permit, Reason: sentence.New("wait-permit", "other images are fetched first")}

// acquirePermit takes a permit to wait for the link, for a fetch of at least the given number of bytes. The
// permit belongs to d.workerRef, the ref whose queue worker runs this delivery. acquirePermit returns noPermit if
// no permit is free, or if d.workerRef is zero, which means that the delivery must not wait for the link.
func (d *delivery) acquirePermit(bytes int64) error {
	rank := d.deliverer.Refs.Rank(d.ref)
	rank.Left = max(rank.Left, bytes) // among equal priorities, fewer bytes left to fetch go first
	mayWaitForLink := d.workerRef != (catalog.Ref{})
	if !mayWaitForLink || !d.deliverer.Queue.Acquire(queue.KeyOf(d.workerRef), rank) {
		return noPermit
	}
	return nil
}

// allProjects is the project name under which a shortage of the whole registry is recorded.
const allProjects = ""

// runsForOtherRef reports whether the delivery is not run by the worker of its own ref.
func (d *delivery) runsForOtherRef() bool { return d.workerRef != d.ref }

// projectName returns the registry's name for the project into which the content goes.
func (d *delivery) projectName() string {
	project, _, _ := strings.Cut(d.deliverer.Store.Name(d.progress.repo), "/")
	return project
}

// checkWritable tests the registry if it has refused an earlier upload. It uploads a tiny blob from memory,
// which does not have to cross the link. If that fails with a temporary error, checkWritable returns the error.
// After a success or any other error, it returns nil, and deliveries may try their own uploads again.
func (d *delivery) checkWritable(ctx context.Context) error {
	if !d.deliverer.registryUnwritable.Load() {
		return nil
	}

	digest := registry.DigestOf([]byte(local.EmptyLayer))
	_, err := d.deliverer.Registry.PushBlob(ctx, d.progress.repo, digest, local.InMemory(local.EmptyLayer))
	// A registry may finish an upload after its proxy has timed out. So the test counts as a success if the
	// blob is there.
	if registryErr, ok := errors.AsType[*registry.Error](err); ok && registryErr.Status == http.StatusGatewayTimeout {
		if _, statErr := d.deliverer.Registry.StatBlob(ctx, d.progress.repo, digest); statErr == nil {
			err = nil
		}
	}

	if local.IsTemporary(err) {
		return err
	}

	d.deliverer.registryUnwritable.Store(false)
	return nil
}

var (
	// diskBusy is the wait of an image that would fit on the disk if no other blobs were in transit.
	diskBusy = &refs.Wait{For: queue.Timeout, After: queue.FetchBackoffMax, Reason: noPermit.Reason}
	// claimRevoked is the wait of an image whose disk space was given to another image. It is longer than
	// diskBusy, so that the other image tries first.
	claimRevoked = &refs.Wait{For: queue.Timeout, After: time.Minute, Reason: noPermit.Reason}
)

// isFetch reports whether a step of a plan reads a blob from a source.
func isFetch(s reconcile.Step) bool { return s.Kind == reconcile.FetchBlob }

// claimRank returns the current rank of the delivery on the link. It is the Rank function of its space.Claim.
func (d *delivery) claimRank() transfer.Rank {
	rank := d.deliverer.Refs.Rank(d.ref)
	rank.Left = cmp.Or(rank.Left, d.progress.bytesLeft.Load())
	return rank
}

// claimSpace reserves the disk space for the blobs that the plan fetches, until the caller calls release. The
// disk calls revoke if it takes the space back.
func (d *delivery) claimSpace(ctx context.Context, plan reconcile.Plan, revoke func()) (release func(), err error) {
	missing, totalBytes := d.bytesToWrite(plan)
	d.progress.handovers = d.blobsToHandOver(missing)
	release, err = d.deliverer.Disk.Claim(ctx, &space.Claim{
		Repo:      d.deliverer.Store.Name(d.progress.repo),
		Missing:   missing,
		Handovers: d.progress.handovers,
		Rank:      d.claimRank,
		Revoke:    revoke,
	})
	if err != nil {
		return nil, d.handleFailedClaim(totalBytes, err)
	}
	d.deliverer.Refs.NoteDiskHasRoom(d.ref)
	return release, nil
}

// bytesToWrite returns how many bytes the registry still lacks of each blob that a plan fetches, and their sum.
func (d *delivery) bytesToWrite(plan reconcile.Plan) (byDigest map[string]int64, total int64) {
	byDigest = map[string]int64{}
	for _, step := range slices.Concat(plan.Stages...) {
		if !isFetch(step) {
			continue
		}
		size := d.blobSizes[step.Digest]
		if d.continuesUpload(step.Digest) {
			size = max(size-d.uploadedBytes(step.Digest), 0)
		}
		byDigest[step.Digest] = size
		total += size
	}
	return byDigest, total
}

// handleFailedClaim returns the result of a delivery whose claim of the given bytes has failed with err.
//
// Of all refs that do not fit on the disk, only the smallest keeps trying. The others get a refs.ShortageError,
// and wait for that ref.
func (d *delivery) handleFailedClaim(bytes int64, err error) error {
	noRoomErr, isFull := errors.AsType[*causes.NoRoomError](err)
	switch {
	case !isFull:
		return err
	case noRoomErr.InTransit:
		return diskBusy
	case d.runsForOtherRef():
		return err // only a ref's own worker records a shortage
	}

	if shortage, hasSmallerFailed := d.deliverer.Refs.ShortageFor(allProjects, d.ref, bytes); hasSmallerFailed {
		shortage.Err = err // each ref reports how much space it lacks itself
		return shortage
	}
	d.deliverer.Refs.NoteShortage(allProjects, refs.ShortageError{Ref: d.ref, Bytes: bytes, Err: err})
	return err
}

// checkSpace returns a refs.ShortageError if the registry has refused another image for lack of space, and
// that image needs no more than the given bytes. Somebody may have freed space since then, so checkSpace may
// also wake the refused image for another attempt.
func (d *delivery) checkSpace(bytes int64) error {
	deliverer := d.deliverer
	shortage, found := deliverer.Refs.ShortageFor(d.projectName(), d.ref, bytes)
	switch {
	case !found:
		return nil
	case errors.As(shortage.Err, new(*causes.NoRoomError)):
		return nil // that is outdated, because this delivery has just claimed its disk space successfully
	case shortage.Ref == d.workerRef:
		return nil // this is the attempt for which the other refs wait
	}

	priority, _ := deliverer.Refs.Priority(d.ref)
	isFirstAttempt := deliverer.Queue.Failures(queue.KeyOf(d.ref)) == 0
	isAwaited := priority > transferv1.Priority_PRIORITY_PUSH
	if isFirstAttempt && isAwaited {
		return nil // an image that somebody waits for gets one attempt of its own
	}

	// A later attempt must not answer a fresh refusal by waking the refused image. Each refusal can wake this ref,
	// so the two would wake each other without end.
	awaitsOldRefusal := isAwaited && !shortage.IsFresh()
	if isFirstAttempt || awaitsOldRefusal {
		deliverer.Queue.WakeKey(queue.Recovery, queue.KeyOf(shortage.Ref))
	}
	return shortage
}

// noteRefusal records what a failed stage reveals about the registry: that it accepts no uploads, or that it
// has no space for the given bytes. checkWritable and checkSpace then hold back later deliveries.
func (d *delivery) noteRefusal(bytes int64, err error) {
	deliverer := d.deliverer
	shortage := refs.ShortageError{Ref: d.ref, Bytes: bytes, Err: err}

	switch {
	case errors.Is(err, registry.ErrReadOnly):
		deliverer.registryUnwritable.Store(true)
	case bytes == 0 || d.runsForOtherRef() || errors.As(err, new(*causes.SignatureError)):
		// Record nothing if there was nothing to fetch, or if the attempt or the error belongs to another ref.
	case errors.Is(err, registry.ErrQuota):
		deliverer.Refs.NoteShortage(d.projectName(), shortage)
	case deliverer.isDiskFull(err):
		deliverer.Refs.NoteShortage(allProjects, shortage)
	case errors.Is(err, registry.ErrUnavailable):
		// The storage of the registry may be down although the registry itself answers.
		deliverer.registryUnwritable.Store(true)
	}
}

// isDiskFull reports whether an error of the registry is due to a full disk. Either the registry says so, or
// the free space on its disk shows it.
func (dr *Deliverer) isDiskFull(err error) bool {
	if errors.Is(err, registry.ErrDiskFull) {
		return true
	}
	explained := local.WithFreeSpace(dr.Env, dr.Config.Registry, err)
	return errors.As(explained, new(*causes.DiskFullError))
}
