package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/digests"
)

const (
	// tarBlock is the size in bytes of the blocks of a tar archive. Two empty blocks end the archive.
	tarBlock = 512
	// tarMagic identifies a tar archive. It begins at tarMagicOffset in the first block.
	tarMagic       = "ustar\x0000"
	tarMagicOffset = 257
	// maxFileBytes limits the total size of the files in an archive, since they are kept in memory. The
	// catalog does not count.
	maxFileBytes = 4 * files.MaxBundle
)

var (
	// errNoBackup is the error for a file that Contents.Write has not written.
	errNoBackup = errors.New(`it is not a file from "fanoutctl backup"`)
	// errTruncated is the error for a backup whose end is missing.
	errTruncated = errors.New("the backup ends early")
	// errDamaged is the error for a backup in which a file does not match its digest.
	errDamaged = errors.New("the backup is damaged")
)

// File is one file of a backup.
type File struct {
	// Path is absolute.
	Path     string
	Data     []byte
	Mode     fs.FileMode
	Modified time.Time

	owner owner
	// digest is the digest of Data that the archive records. It is empty in older backups.
	digest string
}

// isDamaged reports whether the content of f differs from its digest. A file without a valid digest can't be
// checked, and counts as intact.
func (f File) isDamaged() bool {
	if !digests.Valid(f.digest) {
		return false
	}
	actual := digests.Of(f.Data, f.digest) // The second argument only selects the algorithm.
	return actual != f.digest
}

// Archive is a backup that is being read.
type Archive struct {
	// Config is the configuration of the agent, and Files are the files that it names.
	Config File
	Files  []File
	// Catalog reads the saved catalog. It returns io.EOF only if the archive is complete.
	Catalog io.Reader
}

// Read reads a backup up to the start of its catalog, and verifies the digests of the files before it. The
// catalog comes last and has its own checksum. The caller reads it from Archive.Catalog.
func Read(r io.Reader) (*Archive, error) {
	archive, err := readUnverified(r)
	if err != nil {
		return nil, err
	}
	for _, f := range append([]File{archive.Config}, archive.Files...) {
		if f.isDamaged() {
			return nil, fmt.Errorf("%w: %q does not match its checksum", errDamaged, f.Path)
		}
	}
	return archive, nil
}

// readUnverified is like Read, but does not verify the digests of the files.
func readUnverified(r io.Reader) (*Archive, error) {
	buffered := bufio.NewReader(r)
	isTar, err := isArchive(buffered)
	if err != nil {
		return nil, err
	}
	if !isTar {
		return nil, errNoBackup
	}

	entries := tar.NewReader(buffered)
	var unpacked []File
	bytesLeft := int64(maxFileBytes)
	for {
		header, err := entries.Next()
		if err != nil {
			return nil, readError(err)
		}
		if !filepath.IsLocal(header.Name) {
			return nil, fmt.Errorf("%w: it has the path %q", errNoBackup, header.Name)
		}
		path := filepath.Join("/", header.Name)

		// The configuration is the first file, and its path determines the path of the catalog.
		isCatalog := len(unpacked) > 0 && path == catalogBeside(unpacked[0].Path)
		if isCatalog {
			catalog := &lastEntryReader{entry: entries, rest: buffered, size: header.Size}
			return &Archive{Config: unpacked[0], Files: unpacked[1:], Catalog: catalog}, nil
		}

		// Skip entries that are not regular files. A configuration may name /dev/null, for example.
		if header.Typeflag != tar.TypeReg {
			continue
		}
		bytesLeft -= header.Size + tarBlock // The header counts too, which limits the number of empty files.
		if bytesLeft < 0 {
			return nil, fmt.Errorf("%w: its files have more than %d MiB", errNoBackup, maxFileBytes>>20)
		}

		data, err := io.ReadAll(entries)
		if err != nil {
			return nil, readError(err)
		}
		unpacked = append(unpacked, fileOfEntry(path, header, data))
	}
}

// fileOfEntry returns the File for an entry of the archive.
func fileOfEntry(path string, header *tar.Header, data []byte) File {
	return File{
		Path:     path,
		Data:     data,
		Mode:     header.FileInfo().Mode().Perm(),
		Modified: header.ModTime,
		owner:    owner{user: header.Uname, group: header.Gname, uid: header.Uid, gid: header.Gid},
		digest:   header.PAXRecords[digestRecord],
	}
}

// CatalogIn returns a reader of the catalog in the backup r. If r is not a tar archive, it may be a saved
// catalog itself, so CatalogIn returns a reader of all of r.
func CatalogIn(r io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(r)
	if isTar, err := isArchive(buffered); !isTar {
		return buffered, err
	}
	// The digests are not verified, because the catalog is still useful if another file is damaged.
	archive, err := readUnverified(buffered)
	if err != nil {
		return nil, err
	}
	return archive.Catalog, nil
}

// isArchive reports whether a stream begins like a tar archive. It consumes nothing.
func isArchive(r *bufio.Reader) (bool, error) {
	start, err := r.Peek(tarMagicOffset + len(tarMagic))
	if errors.Is(err, io.EOF) {
		return false, nil // The stream is too short.
	}
	if err != nil {
		return false, err
	}
	return bytes.HasSuffix(start, []byte(tarMagic)), nil
}

// readError turns an end of input into errTruncated. Use it where the archive must continue.
func readError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errTruncated
	}
	return err
}

// lastEntryReader reads the last entry of an archive. It returns errTruncated if the two blocks that end a tar
// archive are missing. Package tar does not require these blocks, so it would not notice that truncation.
type lastEntryReader struct {
	entry    io.Reader // the content of the entry
	rest     io.Reader // the underlying stream of the archive
	size     int64     // the size of the entry in bytes
	finalErr error     // once it is set, all further reads return it
}

func (l *lastEntryReader) Read(p []byte) (int, error) {
	if l.finalErr != nil {
		return 0, l.finalErr
	}

	n, err := l.entry.Read(p)
	if errors.Is(err, io.EOF) {
		l.finalErr = l.readEnd()
	} else if err != nil {
		l.finalErr = readError(err)
	}
	return n, l.finalErr
}

// readEnd reads what follows the entry: the padding that fills its last block, and the two blocks that end the
// archive. It returns io.EOF if all of that is there.
func (l *lastEntryReader) readEnd() error {
	padding := (tarBlock - l.size%tarBlock) % tarBlock
	if _, err := io.CopyN(io.Discard, l.rest, padding+2*tarBlock); err != nil {
		return readError(err)
	}
	return io.EOF
}
