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

// checkAsker requires a complete caller and purpose, with names of limited length. Authorize decides whether
// they are true.
func checkAsker(c *transferv1.Caller, p *transferv1.Purpose) error {
	if c.GetSite() == "" || c.GetGroup() == "" {
		return fmt.Errorf("%w: caller has no group or site", ErrInvalid)
	}
	if p == nil {
		return fmt.Errorf("%w: no purpose", ErrInvalid)
	}
	for _, s := range []string{c.GetGroup(), c.GetSite(), p.GetRepository(), p.GetTag()} {
		if len(s) > maxName {
			return fmt.Errorf("%w: a name of %d bytes, at most %d", ErrInvalid, len(s), maxName)
		}
	}
	if p.GetRepository() == "" {
		return fmt.Errorf("%w: purpose has no repository", ErrInvalid)
	}
	if err := checkDigest(p.GetRoot()); err != nil {
		return fmt.Errorf("purpose's root: %w", err)
	}
	return nil
}

// checkDigests accepts at most MaxDigests valid digests.
func checkDigests(ds []string) error {
	if len(ds) > MaxDigests {
		return fmt.Errorf("%w: %d digests, at most %d", ErrInvalid, len(ds), MaxDigests)
	}
	for _, d := range ds {
		if err := checkDigest(d); err != nil {
			return err
		}
	}
	return nil
}

// checkFetch validates a fetch request and returns the end of its range.
func checkFetch(r *transferv1.FetchRequest) (end int64, err error) {
	if err := checkAsker(r.GetCaller(), r.GetPurpose()); err != nil {
		return 0, err
	}
	if err := checkDigest(r.GetDigest()); err != nil {
		return 0, err
	}
	size := r.GetSize()
	off := r.GetOffset()
	n := r.GetLength()
	switch {
	case size < 0 || size > MaxBlob:
		return 0, fmt.Errorf("%w: size %d, want 0 to %d", ErrInvalid, size, int64(MaxBlob))
	case off < 0 || off > size:
		return 0, fmt.Errorf("%w: offset %d of a blob of %d bytes", ErrInvalid, off, size)
	case n < 0 || n > size-off:
		return 0, fmt.Errorf("%w: length %d from offset %d of a blob of %d bytes", ErrInvalid, n, off, size)
	case n == 0:
		return size, nil
	}
	return off + n, nil
}
