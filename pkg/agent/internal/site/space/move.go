package space

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/store"
)

// If the spool and the embedded registry share a file system, a blob is written only once: it arrives in the spool,
// and its file then moves into the registry. Its claim covers that one file. So the blob is exempt from the limit of the
// spool, which asks Disk for each write instead.

// MovesBlobs reports whether the files of blobs can move from the spool into the registry. It is false if d is nil.
func (d *Disk) MovesBlobs() bool {
	if d == nil || d.Env.SeparateMounts || d.moveRefused.Load() {
		return false
	}
	return d.isRegistryOnDataDisk() && sameMount(d.Config.DataDir, d.Config.Registry.Data)
}

// MoveBlob moves the file of a blob from the spool to a path in the registry. It is the callback
// registry.EmbeddedConfig.MoveBlob.
func (d *Disk) MoveBlob(digest, path string) error {
	err := d.Spool.MoveTo(digest, path)
	isTemporary := errors.Is(err, store.ErrNotFound) || errors.Is(err, fs.ErrNotExist) || files.IsDiskError(err)
	if err != nil && !isTemporary {
		// Only a real attempt shows some obstacles, such as the border of a directory with a quota. Later claims
		// must reserve the space for a copy.
		d.moveRefused.Store(true)
	}
	return err
}

// IsClaimedToMove reports whether a claim covers the file of a blob in the spool. It is the callback
// store.Config.Claimed.
func (d *Disk) IsClaimedToMove(digest string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.blobs[digest]
	return b != nil && b.moves
}

// AdmitToSpool returns an error if the spool must not continue an exempt blob that lacks the given bytes. It is the
// callback store.Config.Admit.
func (d *Disk) AdmitToSpool(digest string, missing int64) error {
	if d.IsClaimedToMove(digest) {
		d.Progress(digest, missing)
		return d.admitClaimed(min(missing, store.PieceSize))
	}

	// No delivery has the blob, but another site, a client or a rebuild still waits for it. Like the rest of the spool,
	// it may use the space that nobody has claimed, and a part of the reserve.
	if missing > 0 && missing > d.DataRoom()+d.MinSpoolBytes() {
		return fmt.Errorf("%w: the disk has no room for another %s", store.ErrSpoolFull, phrase.Bytes(missing))
	}
	return nil
}

// spaceFor returns how many bytes of a claim's blob still have to be written, and how many of these are not reserved
// yet.
func (d *Disk) spaceFor(c *Claim, digest string) (unwritten, unreserved int64) {
	size := c.Missing[digest]
	if !c.Handovers[digest] {
		return size, size
	}

	status, err := d.Spool.Stat(digest)
	if err != nil || status.Size != size {
		return size, size
	}
	unwritten = size - status.Received
	if !status.Exempt {
		return unwritten, 0 // the claim takes over the reservation of the spool
	}
	return unwritten, unwritten
}
