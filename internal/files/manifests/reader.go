package manifests

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// The limits for one artifact.
const (
	maxBytes         = 16 << 20 // the unpacked size of all layers together
	maxLayers        = 256
	maxDocumentBytes = 1 << 20 // a parsed document can need a hundred times its size in memory
	maxImages        = 1000
)

var (
	errTooLarge      = fmt.Errorf("its files have more than %d MiB", maxBytes>>20)
	errTooManyLayers = fmt.Errorf("it has more than %d layers", maxLayers)
	errTooManyImages = fmt.Errorf("it names more than %d images", maxImages)
)

// reader collects the images of one artifact.
type reader struct {
	remainingBytes int64 // how much of maxBytes may still be read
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
// If a part of the artifact is too large or invalid, Images skips that part. If open fails, it skips all
// remaining layers. In both cases it returns the images that it has found together with the first error.
func (a Artifact) Images(open func(digest string) (io.ReadCloser, error)) ([]Image, error) {
	r := &reader{remainingBytes: maxBytes, images: map[Image]bool{}}
	for _, l := range a.Layers[:min(len(a.Layers), maxLayers)] {
		if l.Size > r.remainingBytes {
			r.recordError(errTooLarge)
			continue
		}

		blob, err := open(l.Digest)
		if err != nil {
			r.recordError(err)
			break
		}
		name := cmp.Or(l.Annotations[titleKey], l.Digest)
		r.recordError(r.readLayer(name, blob))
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

// The first bytes of a layer show its format.
const (
	gzipMagic  = "\x1f\x8b"
	tarMagic   = "ustar"
	tarMagicAt = 257
)

// readLayer collects the images in a layer, which is a file or a tar archive, and may be compressed with gzip.
func (r *reader) readLayer(name string, blob io.Reader) error {
	data, err := r.readUnpacked(blob)
	if err != nil {
		return err
	}

	isArchive := len(data) > tarMagicAt && bytes.HasPrefix(data[tarMagicAt:], []byte(tarMagic))
	if isArchive {
		return r.readArchive(data)
	}
	r.readFile(name, data)
	return nil
}

// readUnpacked returns the content of a blob, and decompresses it if necessary. It deducts the larger of the
// packed and the unpacked size from r.remainingBytes. It does so even after an error, so that invalid layers
// can't cause unlimited work.
func (r *reader) readUnpacked(blob io.Reader) ([]byte, error) {
	packed, err := readAtMost(blob, r.remainingBytes)
	if err != nil || !bytes.HasPrefix(packed, []byte(gzipMagic)) {
		r.remainingBytes -= int64(len(packed))
		return packed, err
	}

	unpacked, err := gunzip(packed, r.remainingBytes)
	r.remainingBytes -= int64(max(len(packed), len(unpacked)))
	return unpacked, err
}

// readArchive collects the images in the YAML and JSON files of a tar archive.
func (r *reader) readArchive(data []byte) error {
	archive := tar.NewReader(bytes.NewReader(data))
	// Only the size of the archive was counted toward maxBytes. Sparse files can be larger than their archive,
	// so limit all files together to that size.
	leftInArchive := int64(len(data))
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		if !isManifestFile(header.Name) {
			continue
		}
		file, err := readAtMost(archive, leftInArchive)
		if err != nil {
			return err
		}
		leftInArchive -= int64(len(file))
		r.readFile(header.Name, file)
	}
}

// readFile collects the images in a file. It parses each YAML document separately, so that a template does not
// hide the documents after it.
func (r *reader) readFile(name string, data []byte) {
	for document := range bytes.SplitSeq(data, []byte("\n---")) {
		if err := r.readDocument(name, document); err != nil {
			const maxNameLength = 100
			r.recordError(fmt.Errorf("%q %w", phrase.Clip(name, maxNameLength), err))
		}
	}
}

func gunzip(data []byte, limit int64) ([]byte, error) {
	unpacked, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	return readAtMost(unpacked, limit)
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
