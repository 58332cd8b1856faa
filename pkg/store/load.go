package store

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// This file restores the spool from disk, in two steps:
//
//  1. When the store opens, Spool.load lists the blobs without reading their content.
//  2. When an ingest (an unfinished blob) is first used, entry.restore checks which of its pieces are present.
//
// An ingest has a .data file with the content, and a .pieces file with a mark for each piece: its checksum, or 0 if
// it is missing. It may also have a checkpoint in cache.db, which is the state of the hash after the first pieces.
// An "unverified" blob was committed before the machine restarted, and has not been hashed since.

// missingMark is the mark of a piece that has not been written.
const missingMark = 0

// foundEntry is an entry that Spool.load has found on disk, with the time of its last use.
type foundEntry struct {
	entry    *entry
	lastUsed time.Time
}

// load builds the spool's entries from its directory, and removes the leftovers of a crash. It ignores files
// with unknown names. newBoot is true if the machine was restarted since the files were written.
func (sp *Spool) load(newBoot bool) error {
	for _, dir := range []string{sp.ingestDir(), sp.blobDir(), sp.unverifiedDir(), sp.trashDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}

	sp.entries = make(map[key]*entry)
	sp.lru = list.New()
	if err := sp.emptyTrash(); err != nil {
		return err
	}
	if newBoot {
		// The committed blobs may not have reached the disk before the restart, so they become unverified.
		if err := sp.setAsideBlobs(); err != nil {
			return err
		}
	}

	if err := sp.loadEntries(); err != nil {
		return err
	}
	if err := sp.pruneCheckpoints(); err != nil {
		return err
	}

	// The limit may be lower than in the last run. Reserving 0 bytes evicts blobs until the spool is within
	// the limit.
	trash, err := sp.reserveLocked("" /* digest */, 0 /* size */)
	sp.deleteDropped(trash)
	return err
}

// loadEntries adds an entry for each blob on disk. The caller is the only user of the spool, so it needs no
// lock.
func (sp *Spool) loadEntries() error {
	blobs, err := sp.loadBlobs(sp.blobDir(), false /* isUnverified */)
	if err != nil {
		return err
	}
	ingests, err := sp.loadIngests()
	if err != nil {
		return err
	}

	// Load the unverified blobs last, so that loadBlobs deletes an unverified copy of a blob that already has
	// an entry. Such a copy is damaged, or the blob would not have been received again.
	unverified, err := sp.loadBlobs(sp.unverifiedDir(), true /* isUnverified */)
	if err != nil {
		return err
	}

	// So far the entries are only in sp.entries. addLocked also counts their sizes and queues them for eviction,
	// so it must get the least recently used entry first.
	all := slices.Concat(blobs, ingests, unverified)
	slices.SortStableFunc(all, func(a, b foundEntry) int {
		return cmp.Compare(a.lastUsed.UnixNano(), b.lastUsed.UnixNano())
	})
	for _, f := range all {
		f.entry.exempt.Store(sp.isExemptAfterRestart(f.entry))
		sp.addLocked(f.entry)
	}
	return nil
}

// emptyTrash deletes the files that an earlier process has left in the trash directory.
func (sp *Spool) emptyTrash() error {
	files, err := sp.disk.readDir("trash.list", sp.trashDir())
	if err != nil {
		return err
	}

	for _, de := range files {
		// The spool names its trash files with numbers.
		if _, err := strconv.ParseUint(de.Name(), 10, 64); err != nil {
			sp.warnUnknownFile(sp.trashDir(), de)
			continue
		}
		if err := sp.disk.remove("trash.remove", filepath.Join(sp.trashDir(), de.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (sp *Spool) warnUnknownFile(dir string, de os.DirEntry) {
	sp.log.Warn("ignored an unknown file in the spool", "path", filepath.Join(dir, de.Name()))
}

// parseBlobName parses the name of a committed blob's file, "<hex>.<size>". It accepts only the form that
// blobName returns.
func parseBlobName(name string) (k key, size int64, ok bool) {
	hexPart, sizePart, ok := strings.Cut(name, ".")
	if !ok || !parseHex(&k, hexPart) {
		return key{}, 0, false
	}

	size, err := strconv.ParseInt(sizePart, 10, 64)
	if err != nil || size < 0 || size > maxBlobSize {
		return key{}, 0, false
	}
	if strconv.FormatInt(size, 10) != sizePart {
		return key{}, 0, false
	}
	return k, size, true
}

// loadBlobs adds the committed blobs in dir to sp.entries, and returns them. It deletes files of the wrong
// size, and files of blobs that already have an entry.
func (sp *Spool) loadBlobs(dir string, isUnverified bool) ([]foundEntry, error) {
	files, err := sp.disk.readDir("blob.list", dir)
	if err != nil {
		return nil, err
	}

	var blobs []foundEntry
	for _, dirEntry := range files {
		k, size, ok := parseBlobName(dirEntry.Name())
		if !ok {
			sp.warnUnknownFile(dir, dirEntry)
			continue
		}

		info, err := dirEntry.Info()
		if err != nil {
			return nil, err
		}
		isIntact := info.Mode().IsRegular() && info.Size() == size
		isDuplicate := sp.entries[k] != nil
		if !isIntact || isDuplicate {
			sp.log.Warn("removed a committed blob of the wrong size, or its duplicate", "digest", k.String(),
				"size", info.Size(), "want", size)
			if err := sp.disk.remove("blob.remove", filepath.Join(dir, dirEntry.Name())); err != nil {
				return nil, err
			}
			continue
		}

		e := newEntry(sp, k, size)
		e.committed = true
		e.unverified = isUnverified
		e.updated = info.ModTime()
		blobs = append(blobs, foundEntry{entry: e, lastUsed: info.ModTime()})
		sp.entries[k] = e
	}
	return blobs, nil
}

// loadIngests adds the unfinished ingests to sp.entries, and returns them. It deletes the files of an ingest
// that lacks one of its two files, is damaged, or belongs to a committed blob.
func (sp *Spool) loadIngests() ([]foundEntry, error) {
	filesByKey, err := sp.listIngestFiles()
	if err != nil {
		return nil, err
	}

	var ingests []foundEntry
	for k, files := range filesByKey {
		isCommitted := sp.entries[k] != nil
		if !files.hasData || !files.hasPieces || isCommitted {
			if err := sp.removeIngestFiles(k); err != nil {
				return nil, err
			}
			continue
		}

		e, err := sp.readIngestEntry(k)
		switch {
		case errors.Is(err, ErrDamaged):
			sp.log.Warn("removed an ingest that cannot be continued", "digest", k.String(), "error", err)
			if err := sp.removeIngestFiles(k); err != nil {
				return nil, err
			}
		case err != nil:
			return nil, err
		default:
			ingests = append(ingests, foundEntry{entry: e, lastUsed: e.updated})
			sp.entries[k] = e
		}
	}
	return ingests, nil
}

// ingestFiles records which of its two files an ingest has.
type ingestFiles struct{ hasData, hasPieces bool }

// listIngestFiles groups the files in the directory of ingests by their blob.
func (sp *Spool) listIngestFiles() (map[key]ingestFiles, error) {
	dirEntries, err := sp.disk.readDir("ingest.list", sp.ingestDir())
	if err != nil {
		return nil, err
	}

	filesByKey := make(map[key]ingestFiles)
	for _, de := range dirEntries {
		var k key
		hexPart, extension, _ := strings.Cut(de.Name(), ".")
		isKey := parseHex(&k, hexPart)

		files := filesByKey[k]
		switch {
		case isKey && extension == "data":
			files.hasData = true
		case isKey && extension == "pieces":
			files.hasPieces = true
		default:
			sp.warnUnknownFile(sp.ingestDir(), de)
			continue
		}
		filesByKey[k] = files
	}
	return filesByKey, nil
}

func (sp *Spool) removeIngestFiles(k key) error {
	piecesErr := sp.disk.remove("ingest.pieces.remove", sp.piecesPath(k))
	dataErr := sp.disk.remove("ingest.data.remove", sp.dataPath(k))
	return errors.Join(piecesErr, dataErr)
}

// readIngestEntry returns the entry of an unfinished ingest. It trusts the marks in the .pieces file for now.
// entry.restore checks them against the data when the ingest is opened.
func (sp *Spool) readIngestEntry(k key) (*entry, error) {
	f, err := sp.disk.open("ingest.pieces", sp.piecesPath(k), os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.close()

	fi, err := f.osFile.Stat()
	if err != nil {
		return nil, err
	}
	h, marks, err := readMarks(f, k)
	if err != nil {
		return nil, err
	}

	e := newEntry(sp, k, h.size)
	e.nonce = h.nonce
	e.started = h.started
	e.updated = fi.ModTime()
	for i, m := range marks {
		if m != missingMark {
			e.received += e.pieceLen(i)
		}
	}
	return e, nil
}

// readMarks reads the header and the marks of a .pieces file. The file may have fewer marks than the blob has
// pieces, and the pieces without a mark are missing. readMarks returns ErrDamaged if the file is damaged.
func readMarks(f *file, k key) (header, []uint32, error) {
	buf := make([]byte, headerSize)
	n, err := f.readFull(buf, 0)
	if err != nil {
		return header{}, nil, err
	}
	hdr, err := decodeHeader(buf[:n])
	if err != nil {
		return header{}, nil, err
	}
	if hdr.key != k {
		return header{}, nil, fmt.Errorf("%w: pieces of %s are named as %s", ErrDamaged, hdr.key, k)
	}

	// Read no more than the file contains, whatever size the header states.
	fileSize, err := f.size()
	if err != nil {
		return header{}, nil, err
	}
	marksInFile := max(fileSize-headerSize, 0) / markSize
	markCount := min(int64(pieceCount(hdr.size)), marksInFile)
	buf = make([]byte, markCount*markSize)
	n, err = f.readFull(buf, headerSize)
	if err != nil {
		return header{}, nil, err
	}

	marks := make([]uint32, n/markSize)
	for i := range marks {
		marks[i] = binary.LittleEndian.Uint32(buf[i*markSize:])
	}
	return hdr, marks, nil
}

// ingestState is the state of an ingest according to its files and its checkpoint.
type ingestState struct {
	header     header
	present    bitset
	checkpoint checkpoint
}

// restore reads the state of an ingest from disk, and makes the entry ready. The caller holds prepareMu. The
// files must be open, and there must be no active writer.
func (e *entry) restore() error {
	e.mu.Lock()
	data := e.data
	marksFile := e.piecesFile
	e.mu.Unlock()
	if data == nil || marksFile == nil {
		return ErrClosed
	}

	hdr, marks, err := readMarks(marksFile, e.key)
	if err != nil {
		return err
	}
	if hdr.size != e.size {
		return fmt.Errorf("%w: pieces of %s state the size %d, not %d", ErrDamaged, e.digest(), hdr.size, e.size)
	}

	length, err := data.size()
	if err != nil {
		return err
	}
	cp, err := e.readCheckpoint(hdr)
	if err != nil {
		return err
	}
	if cp.hashed > length {
		e.spool.log.Warn("an ingest is shorter than its checkpoint; reading it again from the start",
			"digest", e.digest())
		cp = e.emptyCheckpoint()
	}

	if length != e.size {
		if err := data.truncate(e.size); err != nil {
			return err
		}
	}

	present, err := e.findPresentPieces(data, marks, cp)
	if err != nil {
		return err
	}
	return e.install(ingestState{header: hdr, present: present, checkpoint: cp})
}

// emptyCheckpoint returns a checkpoint that covers no bytes.
func (e *entry) emptyCheckpoint() checkpoint { return checkpoint{hash: digests.New(e.digest())} }

// readCheckpoint returns the checkpoint of this ingest, or an empty one if none is valid.
func (e *entry) readCheckpoint(h header) (checkpoint, error) {
	var raw []byte
	err := e.spool.cache.view("checkpoint.get", func(tx *bolt.Tx) error {
		raw = slices.Clone(tx.Bucket(bucketCheckpoints).Get(e.key[:]))
		return nil
	})
	if err != nil {
		return checkpoint{}, err
	}

	cp, err := decodeCheckpoint(raw)
	if err != nil {
		return e.emptyCheckpoint(), nil // the checkpoint is missing or damaged
	}

	// The nonce is the random ID of an ingest. A checkpoint with another one is left from an earlier ingest of
	// this blob.
	if cp.nonce != h.nonce || cp.size != h.size {
		return e.emptyCheckpoint(), nil
	}
	return cp, nil
}

// findPresentPieces returns the pieces that are present. It trusts those that the checkpoint covers. Any other
// piece counts as present only if its data matches its mark.
func (e *entry) findPresentPieces(data *file, marks []uint32, cp checkpoint) (bitset, error) {
	present := newBitset(e.numPieces)
	trusted := pieceCount(cp.hashed)
	present.setRange(0, trusted)

	buf := getPiece()
	defer putPiece(buf)
	for i := trusted; i < len(marks); i++ {
		if marks[i] == missingMark {
			continue
		}
		// Reading takes long, so stop if the entry was removed or closed in the meantime.
		if err := e.failure(); err != nil {
			return nil, err
		}

		p := buf[:e.pieceLen(i)]
		n, err := data.readFull(p, e.offset(i))
		if err != nil {
			return nil, err
		}
		e.spool.readBackBytes.Add(int64(n))
		if n == len(p) && pieceMark(p) == marks[i] {
			present.set(i)
		} else {
			e.spool.log.Warn("a piece is damaged on disk and counts as missing", "digest", e.digest(), "piece", i)
		}
	}
	return present, nil
}

// pruneCheckpoints removes the checkpoints of ingests that no longer exist.
func (sp *Spool) pruneCheckpoints() error {
	var stale [][]byte
	err := sp.cache.view("checkpoint.list", func(tx *bolt.Tx) error {
		stale = nil // view may run this function twice
		return tx.Bucket(bucketCheckpoints).ForEach(func(k, v []byte) error {
			if !sp.isCheckpointInUse(k, v) {
				stale = append(stale, slices.Clone(k))
			}
			return nil
		})
	})
	if err != nil || len(stale) == 0 {
		return err
	}

	return sp.cache.update("checkpoint.prune", func(tx *bolt.Tx) error {
		for _, k := range stale {
			if err := tx.Bucket(bucketCheckpoints).Delete(k); err != nil {
				return err
			}
		}
		return nil
	})
}

// isCheckpointInUse reports whether a key and a value of bucketCheckpoints belong to an unfinished ingest in the spool.
func (sp *Spool) isCheckpointInUse(k, encoded []byte) bool {
	if len(k) != len(key{}) {
		return false
	}
	e := sp.entries[key(k)]
	return e != nil && !e.committed && checkpointHasNonce(encoded, e.nonce)
}
