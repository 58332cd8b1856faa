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

// maxRead bounds what an agent may ask for at a time.
const maxRead = 4 << 20

// Import gives an agent the blobs of the disk that it lacks. refused means that its registry did not take all of them.
func (j *Job) Import(ctx context.Context) (_ view.Seed, refused bool, err error) {
	j.doc = newDoc(j.Dir, "")
	if j.disk, err = openLayout(j.Dir); err != nil {
		return j.doc, false, err
	}
	defer j.disk.Close()
	j.doc.ImportedAt, j.doc.WrittenFor = j.Group, j.disk.groups()
	j.doc.OtherGroup = !serves(j.doc.WrittenFor, j.Group)
	images, err := j.list(ctx, "")
	if err != nil {
		return j.doc, false, err
	}
	for _, image := range images {
		for _, b := range image.GetBlobs() {
			if j.disk.has(b) {
				j.total += b.GetSize()
			}
		}
	}
	if refused, err = j.serve(ctx); err != nil {
		return j.doc, refused, err
	}
	j.advance(j.total)
	images, err = j.list(ctx, "")
	for _, image := range images {
		if image.GetProblem() != "" {
			j.note(image.GetRef(), "", image.GetProblem())
		}
		for _, b := range image.GetBlobs() {
			j.leave(image.GetRef(), b.GetSize())
		}
	}
	return j.doc, refused, err
}

// serve answers the agent until it needs nothing more.
func (j *Job) serve(ctx context.Context) (refused bool, _ error) {
	// Without an inventory, a file that is missing looks like one that is on another disk.
	expected, _ := readInventory(filepath.Join(j.Dir, InventoryFile))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := j.Agent.ImportSeed(ctx)
	for err == nil {
		var m *seedv1.ImportSeedResponse
		if m, err = stream.Recv(); err != nil {
			break
		}
		digest := m.GetBlob().GetDigest()
		note := func(reason string) { j.note(m.GetRef(), filepath.Join(j.Dir, fileOf(digest)), reason) }
		switch m.GetKind() {
		case seedv1.ImportSeedResponse_KIND_IMPORTED:
			count(&j.doc.Copied, m.GetBlob().GetSize())
		case seedv1.ImportSeedResponse_KIND_DAMAGED:
			note("the file is damaged: its content does not match its name")
		case seedv1.ImportSeedResponse_KIND_REFUSED:
			refused = true
			j.note(m.GetRef(), digest, m.GetReason())
		case seedv1.ImportSeedResponse_KIND_READ:
			if !digests.Valid(digest) || m.GetLength() < 0 || m.GetLength() > maxRead {
				return refused, fmt.Errorf("the agent asks for %d bytes of %q, which is not valid", m.GetLength(), digest)
			}
			data, unread := j.read(m)
			if !errors.Is(unread, fs.ErrNotExist) && unread != nil {
				note(unread.Error())
			} else if unread != nil && expected[digest] {
				note("the file is missing")
			}
			j.advance(int64(len(data)))
			if err = stream.Send(&seedv1.ImportSeedRequest{Data: data, Absent: unread != nil}); errors.Is(err, io.EOF) {
				err = nil // Recv has the reason
			}
		}
	}
	if errors.Is(err, io.EOF) {
		return refused, nil
	}
	return refused, err
}

// read reads the range of a blob that the agent asks for.
func (j *Job) read(m *seedv1.ImportSeedResponse) ([]byte, error) {
	name := fileOf(m.GetBlob().GetDigest())
	switch fi, err := j.disk.Stat(name); {
	case err != nil:
		return nil, unreadable(err)
	case !fi.Mode().IsRegular():
		return nil, errors.New("it is not a regular file")
	case fi.Size() != m.GetBlob().GetSize() && m.GetBlob().GetSize() > 0: // else the agent may not know it
		return nil, fmt.Errorf("the file has %d bytes instead of %d", fi.Size(), m.GetBlob().GetSize())
	}
	f, err := j.disk.Open(name)
	if err != nil {
		return nil, unreadable(err)
	}
	defer f.Close()
	data := make([]byte, m.GetLength())
	if _, err := f.ReadAt(data, m.GetOffset()); err != nil {
		return nil, unreadable(err)
	}
	return data, nil
}

func unreadable(err error) error {
	if p := new(fs.PathError); errors.As(err, &p) {
		err = p.Err // the name of the file is shown beside it
	}
	return fmt.Errorf("the file can't be read: %w", err)
}
