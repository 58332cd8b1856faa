package transfer

import (
	"errors"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// A site that is asked for content may ask other sites in turn. If that fails, its error names the sites that
// did not answer (silent sites), and the sites that answered but failed (failing sites). So the site that asked
// first can name the site that is down.
//
// Between two sites, the names travel as two lists in the details of a gRPC status, the silent sites first.
// unavailableStatus writes the lists, and reportedSites reads them.

// senderItself stands in such a list for the site that sends it.
const senderItself = ""

const (
	// maxFailedSites bounds how many sites are named in each of the two lists.
	maxFailedSites = 8
	// maxSiteName bounds the length of a name that is accepted from another agent.
	maxSiteName = 128
)

// SilentError means that a site which may have the content does not answer. It is an ErrUnavailable.
type SilentError struct {
	// Site is the name of the site.
	Site string
}

func (e *SilentError) Error() string { return e.Site + " may have it, and does not answer" }

// Is reports whether the target is ErrUnavailable.
func (e *SilentError) Is(target error) bool { return target == ErrUnavailable }

// SilentSites returns the sites that did not answer a request for content, including those that a source
// asked. The list is sorted and bounded.
func SilentSites(err error) []string { return failedSitesOf(err).silent }

// FailingSites returns the sites that answered, but failed to read or forward the content. The list is sorted
// and bounded.
func FailingSites(err error) []string { return failedSitesOf(err).failing }

// failedSites names the sites because of which content did not arrive.
type failedSites struct{ silent, failing []string }

func (s failedSites) isEmpty() bool { return len(s.silent) == 0 && len(s.failing) == 0 }

// failedSitesOf returns the sites that a SourcesError or a SilentError names. Both lists are sorted and
// bounded.
func failedSitesOf(err error) (sites failedSites) {
	var sourcesErr *SourcesError
	var silentErr *SilentError
	switch {
	case errors.As(err, &sourcesErr):
		for i, sourceErr := range sourcesErr.Errs {
			more := failedSitesOfSource(sourcesErr.Sources[i].Site, sourceErr)
			sites.silent = append(sites.silent, more.silent...)
			sites.failing = append(sites.failing, more.failing...)
		}
	case errors.As(err, &silentErr):
		sites.silent = []string{silentErr.Site}
	}
	return failedSites{sortAndBound(sites.silent), sortAndBound(sites.failing)}
}

// sortAndBound sorts the sites, removes duplicates, and returns at most maxFailedSites of them.
func sortAndBound(sites []string) []string {
	slices.Sort(sites)
	sites = slices.Compact(sites)
	return sites[:min(len(sites), maxFailedSites)]
}

// failedSitesOfSource returns the failed sites in the error of one source. site is the name of that source, or
// empty if the error is from no particular source.
func failedSitesOfSource(site string, err error) failedSites {
	if reported, ok := reportedSites(site, err); ok {
		return reported
	}
	// err may itself be a SourcesError or a SilentError.
	if nested := failedSitesOf(err); !nested.isEmpty() {
		return nested
	}
	if site != "" && isSilence(err) {
		return failedSites{silent: []string{site}}
	}
	return failedSites{}
}

// reportedSites returns the sites that sender has named in the status of err. ok is false if that status has
// no lists.
func reportedSites(sender string, err error) (sites failedSites, ok bool) {
	var lists [][]string
	for _, detail := range status.Convert(err).Details() {
		if list, isList := detail.(*structpb.ListValue); isList {
			lists = append(lists, namesIn(list, sender))
		}
	}
	if len(lists) == 0 {
		return failedSites{}, false
	}
	return failedSites{silent: lists[0], failing: slices.Concat(lists[1:]...)}, true
}

// isSilence reports whether the error of a source means that the source did not answer.
func isSilence(err error) bool {
	switch status.Code(err) {
	case codes.Unknown, codes.Unavailable, codes.DeadlineExceeded:
		// There was no connection, or the stream has stalled. Unknown is the code of an error without a status.
		return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrStalled)
	default:
		// Any other code shows that the source has answered.
		return false
	}
}

// namesIn reads a list of sites that sender has sent. It leaves out the names that exceed the bounds.
func namesIn(list *structpb.ListValue, sender string) (sites []string) {
	values := list.GetValues()
	for _, v := range values[:min(len(values), maxFailedSites)] {
		name := v.GetStringValue()
		if name == senderItself {
			name = sender
		}
		if name != "" && len(name) <= maxSiteName {
			sites = append(sites, name)
		}
	}
	return sites
}

// unavailableStatus returns the status Unavailable, for an error after which the caller can try another site.
// The details of the status name the silent and the failing sites. Even empty lists are sent, because they
// show the caller that this site has answered.
func unavailableStatus(err error) error {
	sites := failedSitesOf(err)
	// An error that is not ErrUnavailable counts as this site's own failure.
	if !errors.Is(err, ErrUnavailable) {
		sites.failing = append(sites.failing, senderItself)
	}

	st := status.New(codes.Unavailable, wording.Of(err))
	if detailed, err := st.WithDetails(listOf(sites.silent), listOf(sites.failing)); err == nil {
		st = detailed
	}
	return st.Err()
}

// listOf converts the names of sites to a detail of a status.
func listOf(sites []string) *structpb.ListValue {
	list := &structpb.ListValue{}
	for _, site := range sites {
		list.Values = append(list.Values, structpb.NewStringValue(site))
	}
	return list
}
