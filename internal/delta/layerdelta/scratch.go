package layerdelta

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

// File is a temporary file. Write appends to it, and Close removes it.
type File interface {
	io.WriteCloser
	io.ReaderAt
	Size() int64
}

// newFileReader returns a reader of all bytes that the file has now.
func newFileReader(f File) *io.SectionReader { return io.NewSectionReader(f, 0, f.Size()) }

// files are temporary files that are removed together.
type files []File

// write creates a temporary file, and calls fill to write its content on a thread of low priority. The file is
// added to fs even if fill fails, so that close removes it.
func (fs *files) write(opts Options, fill func(io.Writer) error) (File, error) {
	f, err := opts.Scratch()
	if err != nil {
		return nil, err
	}
	*fs = append(*fs, f)

	w := bufio.NewWriterSize(f, bufferSize)
	if err := cores.Run(func() error { return fill(w) }); err != nil {
		return nil, err
	}
	return f, w.Flush()
}

// size returns the total size of the files.
func (fs files) size() (sum int64) {
	for _, f := range fs {
		sum += f.Size()
	}
	return sum
}

// close removes all files. It skips nil entries.
func (fs files) close() (err error) {
	for _, f := range fs {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// ErrNoScratch means that the temporary files would exceed their limit, or fill the disk.
var ErrNoScratch = errors.New("there is no space for the unpacked layer")

// Scratch creates temporary files, and limits their total size. The files have no names, so a crash leaves
// none behind.
type Scratch struct {
	// Dir is the directory in which the files are created.
	Dir string
	// Limit is the maximum total size of all open files, in bytes.
	Limit int64
	// Full reports whether the disk is too full for further writes. It may be nil.
	Full func() bool

	// used is the total size of all open files.
	used atomic.Int64
}

// checkEvery is the number of bytes that are written to a file between two calls of Scratch.Full.
const checkEvery = 16 << 20

// File returns a new, empty file.
func (s *Scratch) File() (File, error) {
	f, err := os.CreateTemp(s.Dir, "delta-")
	if err != nil {
		return nil, err
	}

	// Remove the name at once. Windows refuses that while the file is open, so Close tries again.
	_ = os.Remove(f.Name())
	return &scratchFile{File: f, scratch: s}, nil
}

// scratchFile is a File whose size counts towards the limit of a Scratch.
type scratchFile struct {
	File      *os.File
	scratch   *Scratch
	size      int64
	nextCheck int64 // the size beyond which Write calls Scratch.Full again
}

func (f *scratchFile) Size() int64 { return f.size }

func (f *scratchFile) ReadAt(p []byte, off int64) (int, error) { return f.File.ReadAt(p, off) }

func (f *scratchFile) Write(p []byte) (int, error) {
	f.size += int64(len(p))
	used := f.scratch.used.Add(int64(len(p)))
	if used > f.scratch.Limit {
		return 0, fmt.Errorf("%w: all layers together may take %d bytes", ErrNoScratch, f.scratch.Limit)
	}

	if f.size > f.nextCheck && f.scratch.Full != nil {
		f.nextCheck = f.size + checkEvery
		if f.scratch.Full() {
			return 0, fmt.Errorf("%w: the disk of %s is almost full", ErrNoScratch, f.scratch.Dir)
		}
	}

	return f.File.Write(p)
}

func (f *scratchFile) Close() error {
	f.scratch.used.Add(-f.size)
	f.size = 0
	defer os.Remove(f.File.Name())
	return f.File.Close()
}
