package space

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// Claim is a reservation of disk space for blobs that will be written to a repository of the embedded
// registry. A delivery claims the space before it fetches the blobs. The reservation shrinks as they are
// written (Disk.Progress). If the disk is too full, a claim can revoke the claims of less important deliveries
// (Disk.preempt).
type Claim struct {
	Repo string
	// Missing maps the digest of each blob to the number of its bytes that the registry does not have yet.
	Missing map[string]int64
	// Handovers has the digests of those blobs whose files will move from the spool into the registry.
	Handovers map[string]bool

	// Rank returns the current priority of the blobs on the link to the parent group. A claim can take the space of
	// a claim with a lower rank. A claim without Rank and Revoke is never revoked, and revokes no other claim.
	Rank func() transfer.Rank
	// Revoke is called when the claim loses its space. It must stop the uploads of the blobs, and must not block.
	Revoke func()
}

// claimedBlob is a blob that is on its way into the registry. Its space is reserved only once, even if several
// claims include it.
type claimedBlob struct {
	// claimCount is the number of claims that include the blob.
	claimCount int
	// granted is the number of bytes that were reserved for the blob.
	granted int64
	// unwritten is the number of bytes that still have to be written.
	unwritten int64
	// lastProgress is the time at which the blob was claimed, or last received bytes.
	lastProgress time.Time
	// moves is true if the reserved space is that of the blob's file in the spool.
	moves bool
}

// stalledAfter is the time without new bytes after which a blob counts as stalled. Other claims don't wait for
// stalled blobs.
const stalledAfter = 10 * time.Second

// Claim reserves the space for c until the caller calls release, or the claim is revoked. It frees space first
// if necessary. If the blobs still don't fit, the error is a *causes.NoRoomError. Claim does nothing if d is
// nil, or the registry is not embedded.
func (d *Disk) Claim(ctx context.Context, c *Claim) (release func(), err error) {
	if d == nil || d.Registry == nil {
		return func() {}, nil
	}

	d.noteLastClaim(c, false /* wasRefused */)
	if err := d.makeRoom(ctx, c, func() int64 { return d.tryClaim(c) }); err != nil {
		wasRefused := ctx.Err() == nil
		d.noteLastClaim(c, wasRefused)
		return nil, err
	}

	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.releaseLocked(c)
	}, nil
}

// tryClaim grants a claim and returns 0 if the claim fits. Otherwise it returns the number of missing bytes.
func (d *Disk) tryClaim(c *Claim) (shortfall int64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// Only blobs that no other claim includes need more space. The sum is capped so that it can't overflow.
	var added int64
	for digest := range c.Missing {
		if d.blobs[digest] == nil {
			_, unreserved := d.spaceFor(c, digest)
			added = min(added+min(unreserved, unlimited), unlimited)
		}
	}
	shortfall = d.shortfall(added)
	// A claim that needs no more space is granted even on a full disk.
	if added > 0 && shortfall > 0 {
		return shortfall
	}

	if d.blobs == nil {
		d.blobs = map[string]*claimedBlob{}
		d.claims = map[*Claim]bool{}
	}

	d.claims[c] = true
	for digest := range c.Missing {
		if d.blobs[digest] == nil {
			d.reserveLocked(c, digest)
		}
		d.blobs[digest].claimCount++
	}
	return 0
}

// reserveLocked reserves the space for a blob of c that no other claim includes. The caller must hold d.mu.
func (d *Disk) reserveLocked(c *Claim, digest string) {
	unwritten, _ := d.spaceFor(c, digest)
	d.blobs[digest] = &claimedBlob{
		granted:      unwritten,
		unwritten:    unwritten,
		lastProgress: time.Now(),
		moves:        c.Handovers[digest],
	}
	d.claimed.Add(unwritten)

	if c.Handovers[digest] {
		d.Spool.Exempt(digest)
	}
}

// releaseLocked ends a claim, and frees the space of the blobs that no other claim includes. It does nothing
// if the claim has already ended. The caller must hold d.mu.
func (d *Disk) releaseLocked(c *Claim) {
	if !d.claims[c] {
		return
	}
	delete(d.claims, c)

	for digest := range c.Missing {
		b := d.blobs[digest]
		b.claimCount--
		if b.claimCount == 0 {
			d.claimed.Add(-b.unwritten)
			delete(d.blobs, digest)
		}
	}
}

// revokeLocked revokes the claims that include a blob. The caller must hold d.mu.
func (d *Disk) revokeLocked(digest string) {
	for c := range d.claims {
		if _, includes := c.Missing[digest]; includes && c.Revoke != nil {
			c.Revoke()
			d.releaseLocked(c)
		}
	}
}

func (d *Disk) allClaims() []*Claim {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.claims))
}

// outranks reports whether c may take the space of another claim. It may if it has a higher priority, or the
// same priority and less than half as many bytes left to fetch. So images of about the same size don't stop
// each other.
func (c *Claim) outranks(other *Claim) bool {
	if c.Rank == nil || other.Rank == nil {
		return false
	}

	rank := c.Rank()
	otherRank := other.Rank()
	if rank.Priority != otherRank.Priority {
		return rank.Priority > otherRank.Priority
	}
	return rank.Left < otherRank.Left/2
}

// hasPriorityOver is like outranks, but compares only the priorities.
func (c *Claim) hasPriorityOver(other *Claim) bool {
	if c.Rank == nil || other.Rank == nil {
		return false
	}
	return c.Rank().Priority > other.Rank().Priority
}

// bytesAhead returns the total size of the unfinished blobs that c can wait for. These are the blobs of the
// deliveries that c does not outrank. It returns 0 if all of them are stalled.
//
// It also returns 0 for a claim without a rank, which belongs to a push or an import. Such an operation fails
// instead of trying again, so it can't wait.
func (d *Disk) bytesAhead(c *Claim) (bytes int64) {
	if c.Rank == nil {
		return 0
	}

	// Rank takes other locks, so it is called before d.mu is locked.
	ahead := map[string]int64{}
	for _, other := range d.allClaims() {
		if other.Rank != nil && !c.outranks(other) {
			maps.Copy(ahead, other.Missing)
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	// Blobs take turns on the link, so progress of any one of them is enough.
	isArriving := false
	for digest := range ahead {
		if b := d.blobs[digest]; b != nil && b.unwritten > 0 {
			bytes += b.granted
			isArriving = isArriving || time.Since(b.lastProgress) < stalledAfter
		}
	}

	if !isArriving {
		// A broken image must not hold up other images.
		return 0
	}
	return bytes
}

// preempt revokes claims that c outranks until the missing bytes are free, and reports whether it has revoked
// any. busySpool is the number of bytes in use in the spool, the disk cache for blobs in transit. They count as
// space that will become free. If these bytes and all revocable claims together would not be enough, preempt
// revokes nothing.
func (d *Disk) preempt(c *Claim, missing, busySpool int64) (hasRevoked bool) {
	// Rank takes other locks, so it is called before d.mu is locked.
	isOutranked := map[*Claim]bool{}
	for _, other := range d.allClaims() {
		isOutranked[other] = c.outranks(other)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	victims, freeable := d.revocableBlobsLocked(c, isOutranked)
	if freeable == 0 || freeable+busySpool < missing {
		return false
	}

	// Start with the blobs that free the most space.
	slices.SortFunc(victims, func(a, b string) int {
		return cmp.Compare(d.blobs[b].unwritten, d.blobs[a].unwritten)
	})
	maxClaimed := d.claimed.Load() - missing
	for _, digest := range victims {
		if d.claimed.Load() > maxClaimed {
			d.revokeLocked(digest)
		}
	}
	return true
}

// revocableBlobsLocked returns the digests of the unfinished blobs whose space c may take, and the total size of
// that space. The caller must hold d.mu.
func (d *Disk) revocableBlobsLocked(c *Claim, isOutranked map[*Claim]bool) (digests []string, bytes int64) {
	// A blob keeps its space if it belongs to c, or to a claim that c does not outrank.
	needed := map[string]int64{}
	maps.Copy(needed, c.Missing)
	for other := range d.claims {
		if !isOutranked[other] {
			maps.Copy(needed, other.Missing)
		}
	}

	for digest, b := range d.blobs {
		if needed[digest] == 0 && b.unwritten > 0 {
			digests = append(digests, digest)
			bytes += b.unwritten
		}
	}
	return digests, bytes
}

// NoteArrival records that bytes of a claimed blob have reached the site, so that the blob does not count as
// stalled. On a slow link, the bytes are written to the registry much later.
func (d *Disk) NoteArrival(digest string) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if b := d.blobs[digest]; b != nil {
		b.lastProgress = time.Now()
	}
}

// Progress records how many bytes of a claimed blob still have to be written. The written bytes need no
// reservation any more, because the measured free space accounts for them.
func (d *Disk) Progress(digest string, unwritten int64) {
	if d == nil {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.blobs[digest]
	if b == nil {
		return
	}

	d.claimed.Add(unwritten - b.unwritten)
	b.unwritten = unwritten

	if unwritten > b.granted {
		// The registry has lost the upload that was to be continued, so the blob needs more space than it claimed.
		b.granted = unwritten
		isOverbooked := d.shortfall(0) > 0
		if isOverbooked {
			d.revokeLocked(digest)
		}
	}
}

// isUploading reports whether an unfinished upload in the registry may belong to a delivery, and so must not
// be removed. There are two cases:
//
//   - The repository has a claim.
//   - A delivery will resume the upload, and at least half of the disk's reserve is still free.
func (d *Disk) isUploading(repo, id string) bool {
	if slices.ContainsFunc(d.allClaims(), func(c *Claim) bool { return c.Repo == repo }) {
		return true
	}
	return d.isHalfOfReserveFree() && d.Resumable(repo, id)
}

// isHalfOfReserveFree reports whether the registry's disk has at least half of the space that is kept free for the agent.
func (d *Disk) isHalfOfReserveFree() bool {
	// room is the free space beyond the reserve, and is negative while the reserve is in use.
	room, reserve := d.measure(d.Config.Registry.Data)
	return room >= -reserve/2
}
