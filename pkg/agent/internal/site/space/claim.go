package space

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// Claim is the space for some blobs in a repository of the embedded registry.
type Claim struct {
	Repo    string
	Missing map[string]int64 // the bytes that the registry lacks of each digest
	// Rank returns the current place of the blobs on the link. Revoke must stop their uploads, and must not block. A claim
	// without these two is never revoked, and revokes no other.
	Rank   func() transfer.Rank
	Revoke func()
}

// claimedBlob is a blob on its way into the registry. Images that share it claim its space once.
type claimedBlob struct {
	claimCount         int
	granted, unwritten int64
	lastProgress       time.Time // when it was claimed, or last got more bytes
}

// stalledAfter is the time without new bytes after which a blob is not worth waiting for.
const stalledAfter = 10 * time.Second

// Claim reserves space until the caller calls release, or the claim is revoked. If the blobs can't be made to fit, the
// error is a *causes.NoRoomError.
func (d *Disk) Claim(ctx context.Context, c *Claim) (release func(), err error) {
	if d == nil || d.Registry == nil {
		return func() {}, nil
	}
	if err := d.makeRoom(ctx, c, func() int64 { return d.tryClaim(c) }); err != nil {
		return nil, err
	}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.releaseLocked(c)
	}, nil
}

// tryClaim makes a claim if it fits. Otherwise it returns how many bytes are missing.
func (d *Disk) tryClaim(c *Claim) (shortfall int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var added int64
	for digest, bytes := range c.Missing {
		if d.blobs[digest] == nil {
			added = min(added+min(bytes, unlimited), unlimited)
		}
	}
	if shortfall := d.shortfall(added); added > 0 && shortfall > 0 {
		return shortfall
	}
	if d.blobs == nil {
		d.blobs = map[string]*claimedBlob{}
		d.claims = map[*Claim]bool{}
	}
	d.claims[c] = true
	for digest, bytes := range c.Missing {
		if d.blobs[digest] == nil {
			d.blobs[digest] = &claimedBlob{granted: bytes, unwritten: bytes, lastProgress: time.Now()}
			d.claimed.Add(bytes)
		}
		d.blobs[digest].claimCount++
	}
	return 0
}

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

// revokeLocked revokes the claims that include a blob.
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

// outranks reports whether a claim may take the space of another. Images of about the same size don't stop each other.
func (c *Claim) outranks(other *Claim) bool {
	if c.Rank == nil || other.Rank == nil {
		return false
	}
	rank := c.Rank()
	otherRank := other.Rank()
	return rank.Priority > otherRank.Priority || rank.Priority == otherRank.Priority && rank.Left < otherRank.Left/2
}

// bytesAhead returns the size of the unfinished blobs for which a claim can wait: those of the deliveries that it does
// not outrank. A push or an import has no rank. It would fail instead of trying again, so it waits for nothing.
func (d *Disk) bytesAhead(c *Claim) (bytes int64) {
	if c.Rank == nil {
		return 0
	}
	ahead := map[string]int64{}
	for _, other := range d.allClaims() { // Rank takes other locks
		if other.Rank != nil && !c.outranks(other) {
			maps.Copy(ahead, other.Missing)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	isArriving := false // one is enough, since blobs take turns on the link
	for digest := range ahead {
		if b := d.blobs[digest]; b != nil && b.unwritten > 0 {
			bytes += b.granted
			isArriving = isArriving || time.Since(b.lastProgress) < stalledAfter
		}
	}
	if !isArriving { // a broken image must hold up no other
		return 0
	}
	return bytes
}

// preempt revokes claims that c outranks until some bytes are free, and reports whether it has revoked any. It revokes none
// if all of them and the busy bytes of the spool would be too little.
func (d *Disk) preempt(c *Claim, missing, busySpool int64) bool {
	isOutranked := map[*Claim]bool{}
	for _, other := range d.allClaims() { // Rank takes other locks
		isOutranked[other] = c.outranks(other)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	needed := map[string]int64{}
	maps.Copy(needed, c.Missing)
	for other := range d.claims {
		if !isOutranked[other] {
			maps.Copy(needed, other.Missing)
		}
	}
	var victims []string
	var unwritten int64
	for digest, b := range d.blobs {
		if needed[digest] == 0 && b.unwritten > 0 {
			victims = append(victims, digest)
			unwritten += b.unwritten
		}
	}
	if unwritten == 0 || unwritten+busySpool < missing {
		return false
	}
	slices.SortFunc(victims, func(a, b string) int { return cmp.Compare(d.blobs[b].unwritten, d.blobs[a].unwritten) })
	goal := d.claimed.Load() - missing
	for _, digest := range victims {
		if d.claimed.Load() > goal {
			d.revokeLocked(digest)
		}
	}
	return true
}

// NoteArrival notes that bytes of a claimed blob have reached the site. On a slow link, they are written much later.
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

// Progress notes how many bytes of a claimed blob are still to be written. The others show in the free space.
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
	if unwritten > b.granted { // the registry has lost the upload that was to be continued
		b.granted = unwritten
		if d.shortfall(0) > 0 {
			d.revokeLocked(digest)
		}
	}
}

// isUploading reports whether an upload in the registry may belong to a delivery. One that only waits to be continued does
// not count while most of the reserve is taken.
func (d *Disk) isUploading(repo, id string) bool {
	if slices.ContainsFunc(d.allClaims(), func(c *Claim) bool { return c.Repo == repo }) {
		return true
	}
	room, reserve := d.measure(d.Config.Registry.Data)
	return room >= -reserve/2 && d.Resumable(repo, id)
}
