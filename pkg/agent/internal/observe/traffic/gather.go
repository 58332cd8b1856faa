package traffic

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/wait"
)

// Part answers a request with what this site has counted.
func (s *Site) Part(req *adminv1.LinksRequest) *adminv1.LinksResponse {
	r := &adminv1.LinksResponse{AsOf: timestamppb.New(s.Env.Now())}
	if group := cmp.Or(req.GetGroup(), s.Config.Group); grouppath.Within(s.Config.Group, group) {
		r.Links = append(r.Links, s.OwnLink(req.GetDay() && group == s.Config.Group))
	}
	return r
}

// Merge makes one answer of those of this site, the other members and the groups below. It has a link for each of
// the groups that is within the group top.
func (s *Site) Merge(
	top string, groups []*treev1.GroupHealth, answers []*adminv1.LinksResponse, absent []*adminv1.Absent,
) *adminv1.LinksResponse {
	now := s.Env.Now()
	parts := map[string][]*adminv1.Link{}
	for _, r := range answers {
		absent = append(absent, r.GetAbsent()...)
		for _, l := range r.GetLinks() {
			parts[l.GetGroup()] = append(parts[l.GetGroup()], l)
		}
	}
	out := &adminv1.LinksResponse{AsOf: timestamppb.New(now)}
	for _, g := range groups {
		group := g.GetGroup()
		if !grouppath.Within(group, top) {
			continue
		}
		var link *adminv1.Link
		switch i := slices.IndexFunc(parts[group], func(l *adminv1.Link) bool { return l.GetUnknown() == "" }); {
		case group == s.Config.Group && i >= 0:
			link = sumParts(parts[group], g.GetCarrier(), absent)
		case len(parts[group]) > 0: // several if it has moved to a fallback parent
			link = parts[group][max(i, 0)]
		default:
			link = limitOf(s.Node.Catalog(), group, g.GetLabels(), g.GetRateOverride()).link(group, now)
			link.Unknown = whyUnknown(group, absent)
		}
		out.Links = append(out.Links, link)
	}
	out.Absent = slices.DeleteFunc(absent, func(a *adminv1.Absent) bool { return !grouppath.Within(a.GetGroup(), top) })
	return out
}

// sumParts returns the link of a group from the parts of its members. The first part is the root's. The rates and bytes
// are sums. The rest is the carrier's, since each blob crosses the link once, however many members lack it.
func sumParts(parts []*adminv1.Link, carrier string, absent []*adminv1.Absent) *adminv1.Link {
	link := parts[0]
	for _, part := range parts {
		if part.GetCarrier() != "" {
			link = part
		}
	}
	for _, part := range parts {
		if part == link {
			continue
		}
		link.Rate += part.GetRate()
		link.BytesToday += part.GetBytesToday()
		link.BytesMonth += part.GetBytesMonth()
		link.SavedToday += part.GetSavedToday()
		link.SavedMonth += part.GetSavedMonth()
		if link.BytesLastMonth == nil || part.BytesLastMonth == nil {
			link.BytesLastMonth = nil
			link.SavedLastMonth = 0
		} else {
			link.BytesLastMonth = new(link.GetBytesLastMonth() + part.GetBytesLastMonth())
			link.SavedLastMonth += part.GetSavedLastMonth()
		}
		for _, x := range part.GetDay() { // the members' clocks may be in different quarters
			if i := slices.IndexFunc(link.GetDay(), func(y *adminv1.LinkSample) bool {
				return y.GetStart().GetSeconds() == x.GetStart().GetSeconds()
			}); i >= 0 {
				link.Day[i].Bytes += x.GetBytes()
			}
		}
	}
	for _, a := range absent {
		if link.GetCarrier() == "" && carrier != "" && a.GetSite() == carrier {
			link.Unknown = carrier + ": " + a.GetReason()
		}
	}
	return link
}

// whyUnknown returns why a group has not answered: the reason of the nearest group on the route to it.
func whyUnknown(group string, absent []*adminv1.Absent) string {
	for g := group; g != ""; g = grouppath.Parent(g) {
		switch i := slices.IndexFunc(absent, func(a *adminv1.Absent) bool { return a.GetGroup() == g && a.GetSite() == "" }); {
		case i >= 0 && g == group:
			return absent[i].GetReason()
		case i >= 0:
			return g + ": " + absent[i].GetReason()
		}
	}
	return "not attached here"
}

const (
	// answerMaxAge is how long an answer is given to all who ask the same.
	answerMaxAge = 5 * time.Second
	// maxQuestions bounds the answers that are kept.
	maxQuestions = 64
)

// answerCache has the last answer to each question.
type answerCache struct {
	mu   sync.Mutex
	last map[question]*cachedAnswer
}

type question struct {
	group string
	day   bool
}

type cachedAnswer struct {
	refreshLock wait.Lock
	response    *adminv1.LinksResponse
	at          time.Time
}

// Share returns a recent answer to a request, or else that of ask. So many readers cost the links no more than one
// does. The result is read only.
func (s *Site) Share(
	ctx context.Context, req *adminv1.LinksRequest, ask func() *adminv1.LinksResponse,
) (*adminv1.LinksResponse, error) {
	q := question{req.GetGroup(), req.GetDay()}
	s.cache.mu.Lock()
	entry := s.cache.last[q]
	if entry == nil {
		entry = new(cachedAnswer)
		if s.cache.last == nil || len(s.cache.last) >= maxQuestions {
			s.cache.last = map[question]*cachedAnswer{}
		}
		s.cache.last[q] = entry
	}
	s.cache.mu.Unlock()
	if err := entry.refreshLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer entry.refreshLock.Unlock()
	if time.Since(entry.at) >= answerMaxAge {
		response := ask()
		if err := ctx.Err(); err != nil { // then agents are absent only because the caller has left
			return nil, err
		}
		entry.response = response
		entry.at = time.Now()
	}
	return entry.response, nil
}
