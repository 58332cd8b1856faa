package transfer

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// localError is a failure at this site, such as an error of the spool. Trying another source would not help.
type localError struct{ err error }

func (e *localError) Error() string { return e.err.Error() }
func (e *localError) Unwrap() error { return e.err }

// SourcesError describes why each source failed. With errors.Is, it matches:
//
//   - ErrNotFound, ErrDenied or ErrBadSource if all sources failed for that reason;
//   - ErrNotFound also if there was no source;
//   - ErrSize if some sources report another size, and all others lack the content;
//   - ErrUnavailable if none of the above applies;
//   - ErrLater, in addition, if any source returned that.
type SourcesError struct {
	Digest  string
	Sources []Source
	Errs    []error // one for each source
}

// add records the error of a source. s is the zero Source if choosing the sources has failed.
func (e *SourcesError) add(s Source, err error) {
	e.Sources = append(e.Sources, s)
	e.Errs = append(e.Errs, err)
}

func (e *SourcesError) Error() string {
	if len(e.Errs) == 0 {
		return fmt.Sprintf("fetching %s: there is no source", e.Digest)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "fetching %s: no source could give it", e.Digest)
	for i, err := range e.Errs {
		if e.Sources[i] == (Source{}) {
			fmt.Fprintf(&b, "; %s", wording.Of(err))
			continue
		}
		fmt.Fprintf(&b, "; %s at %s: %s", e.Sources[i].Site, e.Sources[i].Addr, wording.Of(err))
	}
	return b.String()
}

// Is implements errors.Is, by the rules in the comment on SourcesError.
func (e *SourcesError) Is(target error) bool {
	if len(e.Errs) == 0 {
		return target == ErrNotFound
	}

	switch target {
	case ErrNotFound, ErrDenied, ErrBadSource:
		return e.allAre(target)
	case ErrSize:
		return e.hasOtherSize()
	case ErrLater:
		return slices.ContainsFunc(e.Errs, func(err error) bool { return errors.Is(err, ErrLater) })
	case ErrUnavailable:
		hasCommonReason := e.allAre(ErrNotFound) || e.allAre(ErrDenied) || e.allAre(ErrBadSource) || e.hasOtherSize()
		return !hasCommonReason
	}
	return false
}

// allAre reports whether every source has failed for the given reason.
func (e *SourcesError) allAre(reason error) bool {
	for _, err := range e.Errs {
		if !errors.Is(err, reason) {
			return false
		}
	}
	return true
}

// hasOtherSize reports whether every source that has the content states another size than the requested one.
func (e *SourcesError) hasOtherSize() bool {
	found := false
	for _, err := range e.Errs {
		if errors.Is(err, ErrSize) {
			found = true
		} else if !errors.Is(err, ErrNotFound) {
			return false
		}
	}
	return found
}
