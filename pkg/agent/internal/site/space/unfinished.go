package space

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
)

// When a delivery ends early, the blobs that were to move into the registry stay in the spool, so that the next
// attempt can continue them. They are exempt from the spool's limit, and the spool does not evict them. This file
// decides when such an unfinished blob goes:
//
//   - A claim needs its space, and no delivery is about to continue the blob, or the claim has a higher priority.
//   - The site does not need it, and it is old, or the rest of the spool needs the space.
//   - More than half of the disk's reserve is in use.
//
// So two images that don't fit together do not remove each other's progress whenever the link breaks.
//
// After a restart, all unfinished blobs are exempt, also a delta or a layer for a pull on demand. Those that no delivery
// claims again become ordinary blobs of the spool.

const (
	// abandonedAfter is the time without a write after which a blob is old. The embedded registry keeps unfinished
	// uploads for the same time.
	abandonedAfter = 48 * time.Hour
	// claimAgainWithin is how long after the agent's start all unfinished blobs count as needed. Only the next attempt
	// of a delivery shows which of them it continues.
	claimAgainWithin = 10 * time.Minute
)

// exemptBlob is an exempt blob in the spool.
type exemptBlob struct {
	store.Status
	// last is the last claim that has asked for the blob's space. Its Claim is nil if none has since the agent's start.
	last lastClaim
	// isClaimed is true while a delivery has the blob's space.
	isClaimed bool
}

func (b exemptBlob) isOld() bool { return time.Since(b.UpdatedAt) > abandonedAfter }

// lastClaim is a claim that has asked for the space of a blob.
type lastClaim struct {
	*Claim
	// wasRefused is true if the disk had no room for the claim.
	wasRefused bool
}

// noteLastClaim makes c the last claim of its blobs that will move.
func (d *Disk) noteLastClaim(c *Claim, wasRefused bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lastClaims == nil {
		d.lastClaims = map[string]lastClaim{}
	}
	for digest := range c.Handovers {
		d.lastClaims[digest] = lastClaim{Claim: c, wasRefused: wasRefused}
	}
}

// exemptBlobs lists the exempt blobs in the spool, the smallest progress first.
func (d *Disk) exemptBlobs() (blobs []exemptBlob) {
	all := d.Spool.List()

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, status := range all {
		if status.Exempt {
			claimed := d.blobs[status.Digest]
			blobs = append(blobs, exemptBlob{
				Status:    status,
				last:      d.lastClaims[status.Digest],
				isClaimed: claimed != nil && claimed.moves,
			})
		}
	}

	slices.SortStableFunc(blobs, func(a, b exemptBlob) int { return cmp.Compare(a.Received, b.Received) })
	return blobs
}

// isNeeded reports whether the site still needs an unfinished blob.
func (d *Disk) isNeeded(b exemptBlob) bool {
	switch {
	case !d.MovesBlobs():
		return false
	case b.last.Claim == nil:
		return time.Since(d.Started) < claimAgainWithin
	}
	return d.Lacks(b.last.Repo, b.Digest)
}

// unfinishedFor returns the unfinished blobs that may be removed for a claim, the least valuable first. revocable is the
// number of bytes that may be removed as well, once the claims of a lower priority have ended.
func (d *Disk) unfinishedFor(c *Claim) (expendable []exemptBlob, revocable int64) {
	var unneeded, lastResort []exemptBlob
	for _, b := range d.exemptBlobs() {
		if c.Handovers[b.Digest] {
			continue // c continues this blob
		}

		hasLowerPriority := b.last.Claim != nil && c.hasPriorityOver(b.last.Claim)
		switch {
		case b.isClaimed && hasLowerPriority:
			revocable += b.Received
		case b.isClaimed:
		case !d.isNeeded(b):
			unneeded = append(unneeded, b)
		case hasLowerPriority, b.isOld():
			lastResort = append(lastResort, b)
		case c.Rank == nil && c.Missing[b.Digest] > 0:
			// An import brings the whole blob.
			lastResort = append(lastResort, b)
		case b.last.wasRefused:
			// Otherwise two unfinished images could each keep the space that the other lacks.
			lastResort = append(lastResort, b)
		}
	}
	return append(unneeded, lastResort...), revocable
}

// removeUnfinished removes blobs until it has freed the given number of bytes, and reports whether it has got that far.
func (d *Disk) removeUnfinished(blobs []exemptBlob, bytes int64) (isEnough bool) {
	for _, b := range blobs {
		if bytes > 0 && d.removeUnlessInUse(b) {
			bytes -= b.Received
		}
	}
	return bytes <= 0
}

// removeUnlessInUse removes an unfinished blob, unless a delivery has claimed it again or another site still gets it.
func (d *Disk) removeUnlessInUse(b exemptBlob) (removed bool) {
	if d.IsClaimedToMove(b.Digest) {
		return false
	}
	if b.Committed {
		return d.Spool.Evict(b.Digest)
	}
	return d.Spool.Remove(b.Digest, nil /* cause */) == nil
}

// returnToSpool ends the exemption of a blob that no claim has asked for, and reports whether it did.
func (d *Disk) returnToSpool(digest string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, wasClaimed := d.lastClaims[digest]
	return !wasClaimed && d.Spool.EndExemption(digest)
}

// removeAbandoned removes the unfinished blobs that nobody will continue. If the disk is so full that the agent's
// databases are in danger, it removes all of them.
func (d *Disk) removeAbandoned() {
	for _, b := range d.exemptBlobs() {
		if !d.isNeeded(b) && d.returnToSpool(b.Digest) {
			continue
		}

		isInTheWay := d.DataRoom() < int64(d.Config.Limits.Spool)
		mayGo := b.isOld() || isInTheWay
		isAbandoned := mayGo && !d.isNeeded(b)
		if isAbandoned || !d.isHalfOfReserveFree() {
			d.removeUnlessInUse(b)
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	for digest := range d.lastClaims {
		if _, err := d.Spool.Stat(digest); err != nil && d.blobs[digest] == nil {
			delete(d.lastClaims, digest)
		}
	}
}
