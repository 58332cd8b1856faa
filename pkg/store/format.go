package store

import (
	"crypto/sha256"
	"crypto/sha512"
	"encoding"
	"encoding/binary"
	"fmt"
	"hash"
	"hash/crc32"
	"time"
)

// This file defines two binary formats for an ingest, which is a blob that is still being received. The
// .pieces file records which pieces of the blob are present. A checkpoint saves the state of its hash. All
// numbers are little-endian.

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// pieceMark returns the value that marks a piece as present in the .pieces file. It is the CRC-32C of the
// piece, but never 0, because 0 marks a missing piece.
func pieceMark(p []byte) uint32 { return max(crc32.Checksum(p, castagnoli), 1) }

// pieceCount returns the number of pieces in a blob of the given size.
func pieceCount(size int64) int { return int((size + PieceSize - 1) / PieceSize) }

const (
	headerMagic = "fanoutp1"
	headerSize  = 128
	markSize    = 4
	crcSize     = 4
	// maxBlobSize is the largest size of a blob. It prevents overflows in arithmetic on sizes and piece
	// numbers.
	maxBlobSize = 1 << 50
)

// nonce is a random number that identifies one ingest of a blob. It ties a checkpoint to that ingest.
type nonce [16]byte

// header is the beginning of a .pieces file. The marks of the pieces follow it. The table shows the offset and
// the length of each field:
//
//	 0  magic         8
//	 8  nonce        16
//	24  digest       32
//	56  size          8
//	64  started at    8   Unix nanoseconds
//	72  zero         52
//	124 CRC-32C       4   of everything before it
type header struct {
	nonce   nonce
	key     key
	size    int64
	started time.Time
}

// These are the offsets of the fields of a header.
const (
	headerNonceAt    = 8
	headerKeyAt      = 24
	headerBlobSizeAt = 56
	headerStartedAt  = 64
	headerCRCAt      = 124
)

func (h header) encode() []byte {
	b := make([]byte, headerSize)
	copy(b, headerMagic)
	copy(b[headerNonceAt:], h.nonce[:])
	copy(b[headerKeyAt:], h.key[:])
	binary.LittleEndian.PutUint64(b[headerBlobSizeAt:], uint64(h.size))
	binary.LittleEndian.PutUint64(b[headerStartedAt:], uint64(h.started.UnixNano()))
	binary.LittleEndian.PutUint32(b[headerCRCAt:], crc32.Checksum(b[:headerCRCAt], castagnoli))
	return b
}

// decodeHeader decodes the beginning of a .pieces file. It returns ErrDamaged if that is not a valid header.
func decodeHeader(b []byte) (header, error) {
	if len(b) < headerSize || string(b[:len(headerMagic)]) != headerMagic {
		return header{}, fmt.Errorf("%w: not a header of pieces", ErrDamaged)
	}
	if crc32.Checksum(b[:headerCRCAt], castagnoli) != binary.LittleEndian.Uint32(b[headerCRCAt:]) {
		return header{}, fmt.Errorf("%w: header of pieces has a wrong checksum", ErrDamaged)
	}

	var h header
	copy(h.nonce[:], b[headerNonceAt:])
	copy(h.key[:], b[headerKeyAt:])
	h.size = int64(binary.LittleEndian.Uint64(b[headerBlobSizeAt:]))
	h.started = time.Unix(0, int64(binary.LittleEndian.Uint64(b[headerStartedAt:])))
	if h.size < 0 || h.size > maxBlobSize {
		return header{}, fmt.Errorf("%w: header of pieces states the size %d", ErrDamaged, h.size)
	}
	return h, nil
}

// checkpoint is the state of an ingest's hash after a number of bytes. It saves a restarted process from
// hashing these bytes again. It is stored in cache.db under the blob's key. The table shows the offset and the
// length of each field:
//
//	 0  version       1
//	 1  nonce        16
//	17  size          8
//	25  hashed        8
//	33  SHA-256 or SHA-512 state
//	    CRC-32C       4   of everything before it
type checkpoint struct {
	nonce  nonce
	size   int64
	hashed int64
	hash   hash.Hash
}

const (
	checkpointVersion = 1

	// These are the offsets of the fields of a checkpoint.
	checkpointNonceAt    = 1
	checkpointBlobSizeAt = 17
	checkpointHashedAt   = 25

	// checkpointFixedSize is the length of the fields before the state of the hash.
	checkpointFixedSize = 33
	maxCheckpointSize   = 512
)

func (c checkpoint) encode() ([]byte, error) {
	b := make([]byte, checkpointFixedSize, 256)
	b[0] = checkpointVersion
	copy(b[checkpointNonceAt:], c.nonce[:])
	binary.LittleEndian.PutUint64(b[checkpointBlobSizeAt:], uint64(c.size))
	binary.LittleEndian.PutUint64(b[checkpointHashedAt:], uint64(c.hashed))

	state, err := c.hash.(encoding.BinaryMarshaler).MarshalBinary()
	if err != nil {
		return nil, fmt.Errorf("saving the hash state: %w", err)
	}
	b = append(b, state...)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), nil
}

// checkpointHasNonce reports whether an encoded checkpoint belongs to the ingest with the given nonce.
func checkpointHasNonce(encoded []byte, want nonce) bool {
	return len(encoded) >= checkpointFixedSize && nonce(encoded[checkpointNonceAt:checkpointBlobSizeAt]) == want
}

// decodeCheckpoint decodes a stored checkpoint. It returns ErrDamaged if the checkpoint is not valid.
func decodeCheckpoint(b []byte) (checkpoint, error) {
	if len(b) < checkpointFixedSize+crcSize || len(b) > maxCheckpointSize || b[0] != checkpointVersion {
		return checkpoint{}, fmt.Errorf("%w: not a checkpoint", ErrDamaged)
	}
	body := b[:len(b)-crcSize]
	sum := binary.LittleEndian.Uint32(b[len(b)-crcSize:])
	if crc32.Checksum(body, castagnoli) != sum {
		return checkpoint{}, fmt.Errorf("%w: checkpoint has a wrong checksum", ErrDamaged)
	}

	var c checkpoint
	copy(c.nonce[:], b[checkpointNonceAt:])
	c.size = int64(binary.LittleEndian.Uint64(b[checkpointBlobSizeAt:]))
	c.hashed = int64(binary.LittleEndian.Uint64(b[checkpointHashedAt:]))

	if !c.hasValidPosition() {
		return checkpoint{}, fmt.Errorf("%w: checkpoint at byte %d of %d", ErrDamaged, c.hashed, c.size)
	}

	restored, err := restoreHash(body[checkpointFixedSize:])
	if err != nil {
		return checkpoint{}, fmt.Errorf("%w: checkpoint's hash state: %w", ErrDamaged, err)
	}
	c.hash = restored
	return c, nil
}

// hasValidPosition reports whether the checkpoint is at the end of a piece, in a blob of a possible size.
func (c checkpoint) hasValidPosition() bool {
	if c.size < 0 || c.size > maxBlobSize {
		return false
	}
	if c.hashed < 0 || c.hashed > c.size {
		return false
	}
	return c.hashed%PieceSize == 0 || c.hashed == c.size
}

// restoreHash returns a hash with the saved state. A checkpoint does not name its algorithm, so restoreHash
// tries SHA-256 and then SHA-512. Both may refuse a state from another version of Go.
func restoreHash(state []byte) (hash.Hash, error) {
	h256 := sha256.New()
	if err := h256.(encoding.BinaryUnmarshaler).UnmarshalBinary(state); err == nil {
		return h256, nil
	}

	h512 := sha512.New()
	if err := h512.(encoding.BinaryUnmarshaler).UnmarshalBinary(state); err != nil {
		return nil, err
	}
	return h512, nil
}
