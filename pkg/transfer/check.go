package transfer

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/names/digests"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Limits of requests and content.
const (
	MaxDigests  = 1000    // digests in one FindMissing or Manifests request
	MaxManifest = 4 << 20 // bytes of one manifest
	MaxBlob     = 1 << 44 // bytes of one blob
	maxName     = 512     // bytes of the name of a group, site, repository or tag
)

// checkDigest accepts a digest only in its canonical form, because it becomes part of file names and URLs.
func checkDigest(d string) error {
	if !digests.Valid(d) {
		return fmt.Errorf("%w: digest %.150q is neither sha256:<64 lower-case hex digits> nor sha512:<128>",
			ErrInvalid, d)
	}
	return nil
}

// checkCaller requires a complete caller and purpose, with names of limited length. The purpose names the
// record for which the content is requested. Its Root is the digest of that record's target, or of a referrer.
//
// checkCaller checks only the form. ServerConfig.Authorize verifies the caller's identity and rights.
func checkCaller(caller *transferv1.Caller, purpose *transferv1.Purpose) error {
	if caller.GetSite() == "" || caller.GetGroup() == "" {
		return fmt.Errorf("%w: caller has no group or site", ErrInvalid)
	}
	if purpose == nil {
		return fmt.Errorf("%w: no purpose", ErrInvalid)
	}

	for _, s := range []string{caller.GetGroup(), caller.GetSite(), purpose.GetRepository(), purpose.GetTag()} {
		if len(s) > maxName {
			return fmt.Errorf("%w: a name of %d bytes, at most %d", ErrInvalid, len(s), maxName)
		}
	}

	if purpose.GetRepository() == "" {
		return fmt.Errorf("%w: purpose has no repository", ErrInvalid)
	}
	if err := checkDigest(purpose.GetRoot()); err != nil {
		return fmt.Errorf("purpose's root: %w", err)
	}
	return nil
}

// checkDigests accepts at most MaxDigests valid digests.
func checkDigests(list []string) error {
	if len(list) > MaxDigests {
		return fmt.Errorf("%w: %d digests, at most %d", ErrInvalid, len(list), MaxDigests)
	}
	for _, d := range list {
		if err := checkDigest(d); err != nil {
			return err
		}
	}
	return nil
}

// checkFetch validates a fetch request and returns the end of its range.
func checkFetch(req *transferv1.FetchRequest) (end int64, err error) {
	if err := checkCaller(req.GetCaller(), req.GetPurpose()); err != nil {
		return 0, err
	}
	if err := checkDigest(req.GetDigest()); err != nil {
		return 0, err
	}

	size := req.GetSize()
	off := req.GetOffset()
	length := req.GetLength()
	switch {
	case size < 0 || size > MaxBlob:
		return 0, fmt.Errorf("%w: size %d, want 0 to %d", ErrInvalid, size, int64(MaxBlob))
	case off < 0 || off > size:
		return 0, fmt.Errorf("%w: offset %d of a blob of %d bytes", ErrInvalid, off, size)
	case length < 0 || length > size-off:
		return 0, fmt.Errorf("%w: length %d from offset %d of a blob of %d bytes", ErrInvalid, length, off, size)
	case length == 0: // this means up to the end of the blob
		return size, nil
	}
	return off + length, nil
}
