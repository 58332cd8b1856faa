// Package store keeps an agent's data on disk: the spool, which is a cache through which blobs pass, and the
// metadata that must survive a restart. It is not a registry, does not use the network, and does not decide what
// to fetch.
//
// # Spool
//
// A blob is received by one writer at a time, an [Ingest], in pieces of [PieceSize] bytes and in any order. Any
// number of [Reader]s can read the blob, even while it is arriving. [Ingest.Commit] publishes the blob when every
// piece is present and the digest is verified. The files are:
//
//	spool/ingest/<hex>.data      the content so far, a sparse file of the blob's full length
//	spool/ingest/<hex>.pieces    a header, then a 4-byte mark per piece: its CRC-32C, or 0 if it is missing
//	spool/blobs/<hex>.<size>     committed content; its modification time is the time of its last use
//	spool/unproved/<hex>.<size>  content committed before the machine was restarted, and not verified since
//	spool/trash/<n>              files that are being deleted, and the ring buffer of each open [Window]
//
// The directories blobs and unproved are the only index of committed content, so the index is never outdated.
//
// A blob is hashed while it arrives. From time to time, the spool saves a checkpoint in cache.db: the number of
// hashed bytes and the state of the hash. A restarted process continues from there. A random number ties each
// checkpoint to its ingest.
//
// None of this is synced, because waiting for the disk would cost a third of the throughput. Instead,
// everything that a power failure may have damaged is verified before it is used. Only a file that moves out of the
// spool is synced ([Spool.Sync], [Spool.MoveTo]), so that a registry can take it without a copy. Within one boot of the
// machine, the page cache still has the data that a killed process wrote. The kernel's boot ID identifies the
// boot. If there is no boot ID, each call of [Open] counts as a new boot.
//
// Invariants:
//   - A piece is marked in .pieces only after its data was written, so within one boot a marked piece is
//     complete. After a reboot it may not be. Pieces that no checkpoint covers are read and compared with
//     their marks before they count as present.
//   - A checkpoint is stored only after the data that it covers, and is valid only in the same boot. That data
//     is neither read nor hashed again. Without a checkpoint, hashing starts at the first byte.
//   - A file appears in blobs only after its content has matched its digest, during the boot that is recorded in
//     meta.db. The first Open in another boot moves all files to unproved before it records the new boot.
//   - A blob in unproved is hashed when it is first opened, once for all callers. If it matches, it moves to
//     blobs. If it does not, or is unreadable, it is removed (ErrDamaged). Until then it counts as committed,
//     also for the limit and for eviction.
//   - The used space never exceeds the limit. A blob counts with its full size from the start of its ingest. A
//     blob that has a reader or a writer is never evicted. A blob that is exempt ([Config.Claimed]) neither counts
//     nor is evicted.
//   - A file moves out of the spool only if it was hashed and synced since it was last opened.
//
// This table shows what a killed process leaves behind, and what Open or the next Ingest does about it:
//
//	killed after                             found                          result
//	data file created                        .data without .pieces          removed
//	.pieces created                          an ingest without pieces       continued
//	piece's data written, not marked         mark 0                         the piece is missing
//	piece marked, checkpoint not stored      an older checkpoint            read and hashed from there
//	checkpoint stored                        the checkpoint                 continued without hashing again
//	commit: hashed                           an ingest with all pieces      the next writer commits it
//	commit: renamed                          .pieces without .data          removed; the blob is committed
//	commit: .pieces removed                  a checkpoint without ingest    removed
//	move: synced                             a committed blob               hashed and synced again before it moves
//	drop: .pieces removed                    .data without .pieces          removed
//	drop: data moved to trash                a file in trash                removed
//	new boot: some blobs moved               meta.db names another boot     the rest is moved
//	new boot: all blobs moved                meta.db names another boot     the new boot is recorded
//	verification: hashed                     the blob in unproved           verified again
//	verification: file moved                 the blob in blobs              committed
//	verification: mismatch, not removed      the blob in unproved           verified again
//
// A power failure can leave any of these states behind. It can also lose data that was not on the disk yet,
// including whole files, names and renames:
//
//	lost                                     found in the next boot         result
//	data of a marked piece                   CRC differs                    the piece is missing
//	a mark                                   mark 0, or CRC differs         the piece is missing
//	the header of .pieces                    no header                      the ingest is removed
//	.data or .pieces                         one without the other          removed
//	length of .data                          another length                 set again; pieces beyond it have other CRCs
//	any of cache.db                          cache.open, or another boot    cache.db, or its checkpoints, are removed
//	commit: the rename                       an ingest                      read, hashed and committed by the next writer
//	commit: content                          a blob of another length       removed
//	                                         a blob with other bytes        removed when it is first opened
//	verification: the rename                 the blob in unproved           verified again, like the files in blobs
//
// The store does not detect a disk that loses written data while the machine keeps running, or a volume that
// is detached and attached again within one boot. As with bit rot, the reader of the blob detects such damage when
// it checks the digest.
//
// # Metadata
//
// There are two bbolt databases. meta.db is synced, and holds the data that exists nowhere else: the store's random
// ID ([Store.Incarnation]), the state of each ref ([RefState]), and small values ([Store.PutValue]). cache.db is not
// synced, and holds data that can be read or computed again: an index of the content of this site's registry,
// manifests, sketches (short descriptions that help to find similar layers), and checkpoints. cache.db is discarded
// if it is damaged, or if the machine crashed while it was open.
//
// Both files reuse their free pages, and Open compacts a file that is mostly free. Pages that were read do not stay
// in the resident memory of the process. See internal/files/boltfile.
//
// # Concurrency
//
// Everything is safe for concurrent use. The package starts no goroutines. The lock order is entry.prepareMu, then
// Spool.mu, then entry.mu. Disk operations whose duration depends on the size of the content never run while
// Spool.mu or entry.mu is held.
package store
