package transfer

import (
	"cmp"
	"errors"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// A site that is asked for content may ask others in turn. Each one reports which sites did not answer, so
// that the first one can name the site that is down.

// maxFailedSites bounds how many sites are named.
const maxFailedSites = 8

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

func failedSitesOf(err error) (b failedSites) {
	var all *SourcesError
	var one *SilentError
	switch {
	case errors.As(err, &all):
		for i, err := range all.Errs {
			more := failedSitesAt(all.Sources[i].Site, err)
			b.silent = append(b.silent, more.silent...)
			b.failing = append(b.failing, more.failing...)
		}
	case errors.As(err, &one):
		b.silent = []string{one.Site}
	}
	return failedSites{bounded(b.silent), bounded(b.failing)}
}

func bounded(sites []string) []string {
	slices.Sort(sites)
	sites = slices.Compact(sites)
	return sites[:min(len(sites), maxFailedSites)]
}

// failedSitesAt returns the faults in the error of one source. It names the source itself if that did not answer.
func failedSitesAt(site string, err error) failedSites {
	var reported [][]string
	for _, d := range status.Convert(err).Details() {
		if list, ok := d.(*structpb.ListValue); ok {
			reported = append(reported, namesIn(list, site))
		}
	}
	if len(reported) > 0 { // the source answered
		return failedSites{reported[0], slices.Concat(reported[1:]...)}
	}
	if b := failedSitesOf(err); len(b.silent)+len(b.failing) > 0 || site == "" {
		return b
	}
	if code := status.Code(err); code != codes.Unknown && code != codes.Unavailable &&
		code != codes.DeadlineExceeded {
		return failedSites{}
	}
	if errors.Is(err, ErrUnavailable) || errors.Is(err, ErrStalled) {
		return failedSites{silent: []string{site}}
	}
	return failedSites{}
}

// namesIn reads a list of sites from another agent, in which an empty name means that agent.
func namesIn(list *structpb.ListValue, own string) (sites []string) {
	for _, v := range list.GetValues()[:min(len(list.GetValues()), maxFailedSites)] {
		if name := cmp.Or(v.GetStringValue(), own); name != "" && len(name) <= 128 {
			sites = append(sites, name)
		}
	}
	return sites
}

// unavailable returns the status of an error that another site may not have. It implies that this site
// answers, and names the sites that did not answer or failed.
func unavailable(err error) error {
	b := failedSitesOf(err)
	if !errors.Is(err, ErrUnavailable) {
		b.failing = append(b.failing, "") // this site
	}
	st := status.New(codes.Unavailable, wording.Of(err))
	if with, err := st.WithDetails(listOf(b.silent), listOf(b.failing)); err == nil {
		st = with
	}
	return st.Err()
}

func listOf(sites []string) *structpb.ListValue {
	list := &structpb.ListValue{}
	for _, site := range sites {
		list.Values = append(list.Values, structpb.NewStringValue(site))
	}
	return list
}
