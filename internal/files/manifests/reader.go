package manifests

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// The limits for one artifact.
const (
	maxBytes         = 16 << 20 // the unpacked size of all layers together
	maxLayers        = 256
	maxParts         = 64
	maxDocumentBytes = 1 << 20 // a parsed document can need a hundred times its size in memory
	maxImages        = 1000
	maxCompressed    = 1024 // compressed layers and files; each needs a decoder, however small it is
	maxDepth         = 8    // archives and compressions around one file
)

var (
	errTooLarge      = fmt.Errorf("its files have more than %d MiB", maxBytes>>20)
	errTooManyLayers = fmt.Errorf("it has more than %d layers", maxLayers)
	errTooManyImages = fmt.Errorf("it names more than %d images", maxImages)

	errTooManyParts      = fmt.Errorf("its index has more than %d artifacts", maxParts)
	errTooManyCompressed = fmt.Errorf("it has more than %d compressed files", maxCompressed)
)

// reader collects the images of one artifact.
type reader struct {
	remainingBytes int64 // how much of maxBytes may still be read
	// compressedCount is the number of layers and files that were decompressed.
	compressedCount int
	// images is the set of images that were found so far.
	images map[Image]bool
	// overrides are the entries of the lists "images" in kustomization files. Each replaces the images with a
	// certain name. They are applied after all layers were read.
	overrides []override
	firstErr  error // the first reason why a part of the artifact was skipped
}

// Images returns the images that the Kubernetes manifests in the artifact refer to, sorted. open returns the
// content of a layer.
//
// If a part of the artifact is too large, invalid or in an unknown format, Images skips that part. If open fails,
// it skips all remaining layers. In both cases it returns the images that it has found together with the
// first error.
func (a Artifact) Images(open func(digest string) (io.ReadCloser, error)) ([]Image, error) {
	r := &reader{remainingBytes: maxBytes, images: map[Image]bool{}}
	for _, l := range a.Layers[:min(len(a.Layers), maxLayers)] {
		// If a large layer need not have manifests, its first bytes may still show that it has none.
		if l.Size > r.remainingBytes && l.file().isExpected {
			r.recordError(errTooLarge)
			continue
		}

		blob, err := open(l.Digest)
		if err != nil {
			r.recordError(err)
			break
		}
		r.readLayer(l, blob)
		blob.Close()
	}
	if len(a.Layers) > maxLayers {
		r.recordError(errTooManyLayers)
	}

	images := r.applyOverrides() // it may set r.firstErr, too
	return images, r.firstErr
}

// recordError remembers why a part of the artifact was skipped. Only the first error is kept, and nil is
// ignored.
func (r *reader) recordError(err error) {
	if r.firstErr == nil {
		r.firstErr = err
	}
}

// recordFault records what is wrong with a file. fault continues a sentence that begins with the file's name.
func (r *reader) recordFault(f file, fault error) {
	const maxNameLength = 100
	r.recordError(fmt.Errorf("%q %w", phrase.Clip(f.name, maxNameLength), fault))
}

// recordReadError records that a file could not be read to its end.
func (r *reader) recordReadError(f file, err error) {
	if errors.Is(err, errTooLarge) {
		r.recordError(err) // The limit concerns all files together.
		return
	}
	r.recordFault(f, fmt.Errorf("can't be read: %w", err))
}

// readLayer collects the images in a layer. It deducts what it reads from r.remainingBytes even after an error, so
// that invalid layers can't cause unlimited work.
func (r *reader) readLayer(l Layer, blob io.Reader) {
	f := l.file()
	content := bufio.NewReaderSize(blob, headBytes)
	isWorthReading, err := f.isWorthReading(content)
	if err != nil {
		r.recordReadError(f, err)
		return
	}
	if !isWorthReading {
		return
	}
	if l.Size > r.remainingBytes {
		r.recordError(errTooLarge)
		return
	}

	data, err := readAtMost(content, r.remainingBytes)
	r.remainingBytes -= int64(len(data))
	if err != nil {
		r.recordReadError(f, err)
		return
	}
	r.readFile(f, data)
}

// readFile collects the images in a file of any format.
func (r *reader) readFile(f file, data []byte) {
	if f.depth > maxDepth {
		r.recordFault(f, fmt.Errorf("is packed more than %d times", maxDepth))
		return
	}

	switch formatOf(data) {
	case formatGzip, formatZstd:
		r.readCompressed(f, data)
	case formatTar:
		r.readArchive(f, data)
	case formatOtherArchive:
		r.recordFault(f, errors.New("is packed in a format that fanout does not read; use tar, gzip or zstd"))
	default:
		r.readText(f, data)
	}
}

// readCompressed collects the images in a compressed file. The larger of its packed and its unpacked size counts
// toward maxBytes, and the packed size was counted already.
func (r *reader) readCompressed(f file, packed []byte) {
	r.compressedCount++
	if r.compressedCount > maxCompressed {
		r.recordError(errTooManyCompressed)
		return
	}

	unpacked, err := decompress(packed, r.remainingBytes+int64(len(packed)))
	r.remainingBytes -= int64(max(0, len(unpacked)-len(packed)))
	if err != nil {
		r.recordReadError(f, err)
		return
	}
	r.readFile(f.decompressed(), unpacked)
}

// readArchive collects the images in the files of a tar archive.
func (r *reader) readArchive(f file, data []byte) {
	archive := tar.NewReader(bytes.NewReader(data))
	content := bufio.NewReaderSize(archive, headBytes)
	// Only the size of the archive was counted toward maxBytes. Sparse files can be larger than their archive,
	// so limit all files together to that size.
	leftInArchive := int64(len(data))
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			r.recordReadError(f, err)
			return
		}

		member := f.member(header.Name)
		content.Reset(archive)
		isWorthReading, err := member.isWorthReading(content)
		if err != nil {
			r.recordReadError(member, err)
			return
		}
		if !isWorthReading {
			continue
		}

		memberData, err := readAtMost(content, leftInArchive)
		if err != nil {
			r.recordReadError(member, err)
			return
		}
		leftInArchive -= int64(len(memberData))
		r.readFile(member, memberData)
	}
}

// encryptedPattern matches a file that gpg or age has encrypted to text, and the name of an image that SOPS has
// encrypted. It does not match a Secret of SOPS, whose other values are encrypted.
var encryptedPattern = regexp.MustCompile(`\A\s*-----BEGIN (PGP MESSAGE|AGE )|\bimage"?: *"?ENC\[`)

// readText collects the images in a file that is not packed. It parses each YAML document separately, so that a
// template does not hide the documents after it.
func (r *reader) readText(f file, data []byte) {
	// A program may have appended UTF-16 to UTF-8, or the reverse. Only the first part is then decoded. Appended
	// UTF-16 leaves zero bytes in the text, and appended UTF-8 has words that UTF-16 would spell differently.
	text := toUTF8(data)
	hasAppendedUTF8 := isUTF16(data) && bytes.Contains(data, []byte("apiVersion"))
	isUnreadable := hasAppendedUTF8 || !isText(text)
	if isUnreadable && f.isExpected {
		r.recordFault(f, errors.New("is neither an archive nor a text in UTF-8 or UTF-16; if it has manifests, save it as UTF-8"))
	}
	if f.isExpected && encryptedPattern.Match(text) {
		r.recordFault(f, errors.New("is encrypted, so its images are not known"))
	}
	if !f.mayBeManifest() {
		return
	}

	for document := range bytes.SplitSeq(text, []byte("\n---")) {
		err := r.readDocument(f, document)
		isProse := errors.Is(err, errInvalidYAML) && !f.isExpected // such as a README that explains manifests
		if err != nil && !isProse {
			r.recordFault(f, err)
		}
	}
}

// readAtMost reads r to its end. If r has more than limit bytes, it returns the bytes read so far and
// errTooLarge.
func readAtMost(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(data)) > limit {
		return data, errTooLarge
	}
	return data, err
}
