package seed

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"io"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

var (
	// errAbsent is an ordinary answer, and no failure: the import continues with other blobs.
	errAbsent = errors.New("the disk does not have the blob")
	// errClientFailed ends the import.
	errClientFailed = errors.New("the client does not answer")
)

// disk is the seed disk of an import. Only the client can read the disk, so the roles on the import's stream
// are reversed: the agent asks with an ImportSeedResponse, and the client answers with an ImportSeedRequest.
// It is safe for concurrent use.
type disk struct {
	stream importStream
	// streamLock is held from a question until its answer, and for each report.
	streamLock wait.Lock
}

// report sends a message that the client does not answer.
func (d *disk) report(ctx context.Context, m *seedv1.ImportSeedResponse) error {
	if err := d.streamLock.Lock(ctx); err != nil {
		return err
	}
	defer d.streamLock.Unlock()
	return d.stream.Send(m)
}

// blob is a blob on a seed disk. It implements registry.BlobSource. It reads the blob in parts of partSize bytes and
// keeps one part in memory, so it needs no spool. It returns the last part only if the digest is correct, so that
// no registry can commit a damaged blob.
type blob struct {
	ctx  context.Context
	disk *disk
	ref  string // The blob is imported for this ref.
	desc *catalogv1.Descriptor

	// part is the part that was read last, and partStart is its offset in the blob.
	part      []byte
	partStart int64

	// hash covers the first hashedBytes bytes of the blob.
	hash        hash.Hash
	hashedBytes int64
}

// openBlob returns a blob on the disk. It does not check that the disk has the blob.
func (d *disk) openBlob(ctx context.Context, ref catalog.Ref, desc *catalogv1.Descriptor) *blob {
	return &blob{ctx: ctx, disk: d, ref: ref.String(), desc: desc}
}

// probe returns nil if the disk has the blob, and errAbsent if it does not. It reads no content.
func (b *blob) probe() error {
	_, err := b.readRange(0 /* off */, 0 /* length */)
	return err
}

// readRange asks the client for a range of the blob. It returns errAbsent if the disk does not have the blob,
// and an error that wraps errClientFailed if the stream fails.
func (b *blob) readRange(off, length int64) ([]byte, error) {
	if err := b.disk.streamLock.Lock(b.ctx); err != nil {
		return nil, err
	}
	defer b.disk.streamLock.Unlock()

	var answer *seedv1.ImportSeedRequest
	err := b.disk.stream.Send(&seedv1.ImportSeedResponse{
		Kind:   seedv1.ImportSeedResponse_KIND_READ,
		Ref:    b.ref,
		Blob:   b.desc,
		Offset: off,
		Length: length,
	})
	if err == nil {
		answer, err = b.disk.stream.Recv()
	}

	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", errClientFailed, err)
	case answer.GetAbsent():
		return nil, errAbsent
	case int64(len(answer.GetData())) != length:
		return nil, fmt.Errorf("%w as asked: it sent %d bytes instead of %d", errClientFailed, len(answer.GetData()), length)
	}
	return answer.GetData(), nil
}

// Size implements registry.BlobSource.
func (b *blob) Size() int64 { return b.desc.GetSize() }

// Wait implements registry.BlobSource. It never waits, since the whole blob is on the disk.
func (b *blob) Wait(_ context.Context, off int64) (int64, error) { return b.Size() - off, nil }

// ReadAt implements registry.BlobSource. An upload may go back to an earlier offset, but it must not skip
// bytes, since the digest is computed on the way.
func (b *blob) ReadAt(p []byte, off int64) (n int, err error) {
	for n < len(p) {
		at := off + int64(n)
		if at >= b.Size() {
			return n, io.EOF
		}
		if start := at - at%partSize; b.part == nil || start != b.partStart {
			if err := b.loadPart(start); err != nil {
				return n, err
			}
		}
		n += copy(p[n:], b.part[at-b.partStart:])
	}
	return n, nil
}

// loadPart reads the part that begins at the offset start. If that is the last part, it returns
// registry.ErrDigest unless the blob's digest is correct.
func (b *blob) loadPart(start int64) error {
	b.part = nil
	part, err := b.readRange(start, min(partSize, b.Size()-start))
	if err != nil {
		return err
	}

	// Start a new hash when the upload starts again from offset 0. Otherwise hash a part only if it is the
	// next one, so that a part that is read twice counts once.
	if start == 0 {
		b.hash = digests.New(b.desc.GetDigest())
		b.hashedBytes = 0
	}
	if start == b.hashedBytes {
		b.hash.Write(part)
		b.hashedBytes += int64(len(part))
	}
	isLastPart := start+int64(len(part)) == b.Size()
	if isLastPart && digests.Sum(b.hash) != b.desc.GetDigest() {
		return registry.ErrDigest
	}

	b.part = part
	b.partStart = start
	return nil
}
