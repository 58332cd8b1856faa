package seed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/view"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// maxReadBytes is the maximum number of bytes that an agent may request at a time.
const maxReadBytes = 4 << 20

// Import sends the agent its missing blobs from the disk. refused is true if the agent's registry has refused
// at least one blob.
func (j *Job) Import(ctx context.Context) (_ view.Seed, refused bool, err error) {
	j.doc = newDoc(j.Dir, "" /* group */)
	if j.disk, err = openLayout(j.Dir); err != nil {
		return j.doc, false, err
	}
	defer j.disk.Close()
	j.doc.ImportedAt = j.Group
	j.doc.WrittenFor = j.disk.groups()
	j.doc.OtherGroup = !isMeantFor(j.doc.WrittenFor, j.Group)

	// The total for the progress is the size of the missing blobs that the disk has.
	const agentsOwnGroup = ""
	images, err := j.listMissing(ctx, agentsOwnGroup)
	if err != nil {
		return j.doc, false, err
	}
	for _, image := range images {
		for _, b := range image.GetBlobs() {
			if j.disk.hasFile(b) {
				j.totalBytes += b.GetSize()
			}
		}
	}

	if refused, err = j.serveImport(ctx); err != nil {
		return j.doc, refused, err
	}
	j.advance(j.totalBytes) // completes the progress, which advance limits to the total

	// Report what the agent still lacks. If the listing fails midway, report the part that has arrived.
	images, err = j.listMissing(ctx, agentsOwnGroup)
	for _, image := range images {
		if image.GetProblem() != "" {
			j.addProblem(image.GetRef(), "" /* blob */, image.GetProblem())
		}
		for _, b := range image.GetBlobs() {
			j.countNotTransferred(image.GetRef(), b.GetSize())
		}
	}
	return j.doc, refused, err
}

// serveImport runs the stream of an import until the agent ends it. The agent drives the import: it requests
// ranges of blobs, and reports the outcome for each blob.
func (j *Job) serveImport(ctx context.Context) (refused bool, _ error) {
	// The inventory lists the blobs that this disk should have. It is optional, so the error is ignored.
	inventory, _ := readInventory(filepath.Join(j.Dir, InventoryFile))

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := j.Agent.ImportSeed(ctx)
	if err != nil {
		return false, ignoreEOF(err)
	}

	for {
		msg, err := stream.Recv()
		if err != nil {
			return refused, ignoreEOF(err)
		}

		switch msg.GetKind() {
		case seedv1.ImportSeedResponse_KIND_IMPORTED:
			countBlob(&j.doc.Copied, msg.GetBlob().GetSize())
		case seedv1.ImportSeedResponse_KIND_DAMAGED:
			j.addFileProblem(msg, "the file is damaged: its content does not match its name")
		case seedv1.ImportSeedResponse_KIND_REFUSED:
			refused = true
			j.addProblem(msg.GetRef(), msg.GetBlob().GetDigest(), msg.GetReason())
		case seedv1.ImportSeedResponse_KIND_READ:
			if err := j.serveRead(stream, msg, inventory); err != nil {
				return refused, err
			}
		}
	}
}

// serveRead sends the agent the range that msg requests. If the range can't be read, it tells the agent that
// the blob is absent, and the import continues.
func (j *Job) serveRead(
	stream seedv1.SeedService_ImportSeedClient, msg *seedv1.ImportSeedResponse, inventory map[string]bool,
) error {
	digest := msg.GetBlob().GetDigest()
	if !digests.Valid(digest) || msg.GetLength() < 0 || msg.GetLength() > maxReadBytes {
		return fmt.Errorf("the agent asks for %d bytes of %q, which is not valid", msg.GetLength(), digest)
	}

	data, readErr := j.readRange(msg)
	switch {
	case errors.Is(readErr, fs.ErrNotExist):
		// A blob that is not in the inventory may be on another disk, so its absence is no problem.
		if inventory[digest] {
			j.addFileProblem(msg, "the file is missing")
		}
	case readErr != nil:
		j.addFileProblem(msg, readErr.Error())
	}
	j.advance(int64(len(data)))

	// If the stream has ended, Send returns io.EOF, and the next Recv returns the reason.
	return ignoreEOF(stream.Send(&seedv1.ImportSeedRequest{Data: data, Absent: readErr != nil}))
}

// addFileProblem adds a problem with the file of the blob that msg is about.
func (j *Job) addFileProblem(msg *seedv1.ImportSeedResponse, reason string) {
	file := filepath.Join(j.Dir, blobPath(msg.GetBlob().GetDigest()))
	j.addProblem(msg.GetRef(), file, reason)
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// readRange reads the range of a blob that the agent requests.
func (j *Job) readRange(msg *seedv1.ImportSeedResponse) ([]byte, error) {
	name := blobPath(msg.GetBlob().GetDigest())
	wantSize := msg.GetBlob().GetSize() // 0 may mean that the agent does not know the size

	info, err := j.disk.Stat(name)
	switch {
	case err != nil:
		return nil, unreadableError(err)
	case !info.Mode().IsRegular():
		return nil, errors.New("it is not a regular file")
	case wantSize > 0 && info.Size() != wantSize:
		return nil, fmt.Errorf("the file has %d bytes instead of %d", info.Size(), wantSize)
	}

	f, err := j.disk.Open(name)
	if err != nil {
		return nil, unreadableError(err)
	}
	defer f.Close()
	data := make([]byte, msg.GetLength())
	if _, err := f.ReadAt(data, msg.GetOffset()); err != nil {
		return nil, unreadableError(err)
	}
	return data, nil
}

// unreadableError describes a failed read. It omits the path, which is displayed beside the message.
func unreadableError(err error) error {
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		err = pathErr.Err
	}
	return fmt.Errorf("the file can't be read: %w", err)
}
