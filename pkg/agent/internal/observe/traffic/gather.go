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

// This file answers a request for the figures of links. Each member knows only the bytes that it has exchanged
// itself, and Part returns those. The leader collects the parts of its members and the answers of the groups
// below, and combines them with Merge. CachedAnswer caches the result.
//
// If a link has no reliable figures, its field Unknown gives the reason. Otherwise Unknown is empty.

// Part answers a request with only this site's part of its group's link. The response has no link if this
// group is outside the requested part of the tree.
func (s *Site) Part(req *adminv1.LinksRequest) *adminv1.LinksResponse {
	r := &adminv1.LinksResponse{AsOf: timestamppb.New(s.Env.Now())}
	group := cmp.Or(req.GetGroup(), s.Config.Group)
	if grouppath.Within(s.Config.Group, group) {
		withSamples := req.GetDay() && group == s.Config.Group
		r.Links = append(r.Links, s.OwnLink(withSamples))
	}
	return r
}

// Merge combines the answers of this site, of the other members and of the groups below into one response. The
// response has a link for the group top and for each group below it, as far as groups lists them. absent lists
// the sites and groups that did not answer.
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

		// Only this site's own group comes in parts. The leaders of the groups below have added theirs up already.
		var link *adminv1.Link
		switch {
		case group == s.Config.Group && slices.ContainsFunc(parts[group], hasFigures):
			link = sumParts(parts[group], g.GetCarrier(), absent)
		case len(parts[group]) > 0:
			link = bestAnswer(parts[group])
		default:
			// The group has not answered, so only its budget is known.
			limit := limitOf(s.Node.Catalog(), group, g.GetLabels(), g.GetRateOverride())
			link = limit.link(group, now)
			link.Unknown = whyUnknown(group, absent)
		}
		out.Links = append(out.Links, link)
	}

	out.Absent = slices.DeleteFunc(absent, func(a *adminv1.Absent) bool { return !grouppath.Within(a.GetGroup(), top) })
	return out
}

// hasFigures reports whether the figures of a link are reliable.
func hasFigures(l *adminv1.Link) bool { return l.GetUnknown() == "" }

// bestAnswer returns the first of a group's answers that has figures, or else its first answer. There can be
// several answers if the group has moved to a fallback parent, which is a group further up.
func bestAnswer(answers []*adminv1.Link) *adminv1.Link {
	for _, link := range answers {
		if hasFigures(link) {
			return link
		}
	}
	return answers[0]
}

// sumParts combines the parts of a group's members into the link of the group. The first part is the leader's.
// It modifies one of the parts, and returns it.
//
// The rates and the bytes are added up. Everything else, such as the backlog, comes from the carrier: the member
// that fetches content over the link. A sum of backlogs would be too large, since a blob crosses the link only
// once, however many members lack it.
func sumParts(parts []*adminv1.Link, carrier string, absent []*adminv1.Absent) *adminv1.Link {
	// Start from the carrier's part, which has the field Carrier set. Without one, start from the leader's.
	sum := parts[0]
	for _, part := range parts {
		if part.GetCarrier() != "" {
			sum = part
		}
	}
	for _, part := range parts {
		if part != sum {
			addCounts(sum, part)
			addSamples(sum.GetDay(), part.GetDay())
		}
	}

	// If the carrier has not answered, mark the figures as unknown.
	if lacksCarrierPart := carrier != "" && sum.GetCarrier() == ""; lacksCarrierPart {
		for _, a := range absent {
			if a.GetSite() == carrier {
				sum.Unknown = carrier + ": " + a.GetReason()
			}
		}
	}
	return sum
}

// addCounts adds the rate and the bytes of a member's part to sum.
func addCounts(sum, part *adminv1.Link) {
	sum.Rate += part.GetRate()
	sum.BytesToday += part.GetBytesToday()
	sum.BytesMonth += part.GetBytesMonth()
	sum.SavedToday += part.GetSavedToday()
	sum.SavedMonth += part.GetSavedMonth()

	// The total of the last month is known only if it is known for every member.
	if sum.BytesLastMonth == nil || part.BytesLastMonth == nil {
		sum.BytesLastMonth = nil
		sum.SavedLastMonth = 0
		return
	}
	sum.BytesLastMonth = new(sum.GetBytesLastMonth() + part.GetBytesLastMonth())
	sum.SavedLastMonth += part.GetSavedLastMonth()
}

// addSamples adds the bytes of a member's samples to sums. It matches the samples by their start, because the
// members' clocks may be in different quarters of an hour.
func addSamples(sums, samples []*adminv1.LinkSample) {
	for _, sample := range samples {
		i := slices.IndexFunc(sums, func(sum *adminv1.LinkSample) bool {
			return sum.GetStart().GetSeconds() == sample.GetStart().GetSeconds()
		})
		if i >= 0 {
			sums[i].Bytes += sample.GetBytes()
		}
	}
}

// whyUnknown returns why a group has not answered. It returns the first of these that exists:
//   - the group's own reason in absent;
//   - the reason of the nearest group above it in absent;
//   - the text "not attached here".
func whyUnknown(group string, absent []*adminv1.Absent) string {
	for g := group; g != ""; g = grouppath.Parent(g) {
		// An entry without a site is about a whole group.
		i := slices.IndexFunc(absent, func(a *adminv1.Absent) bool { return a.GetGroup() == g && a.GetSite() == "" })
		switch {
		case i >= 0 && g == group:
			return absent[i].GetReason()
		case i >= 0:
			return g + ": " + absent[i].GetReason()
		}
	}
	return "not attached here"
}

const (
	// answerMaxAge is how long an answer is reused for callers with the same question.
	answerMaxAge = 5 * time.Second
	// maxQuestions limits the number of cached answers.
	maxQuestions = 64
)

// answerCache contains the last answer to each question.
type answerCache struct {
	mu   sync.Mutex
	last map[question]*cachedAnswer
}

// question contains the fields of a request on which the answer depends.
type question struct {
	group string
	// day is set if the samples of the last 24 hours are requested.
	day bool
}

// entryFor returns the entry for a question. It adds an empty one if there is none.
func (c *answerCache) entryFor(q question) *cachedAnswer {
	c.mu.Lock()
	defer c.mu.Unlock()
	if entry := c.last[q]; entry != nil {
		return entry
	}

	// Start with an empty cache at the first call, and whenever the cache is full.
	if c.last == nil || len(c.last) >= maxQuestions {
		c.last = map[question]*cachedAnswer{}
	}
	c.last[q] = new(cachedAnswer)
	return c.last[q]
}

// cachedAnswer is the last answer to a question.
type cachedAnswer struct {
	// refreshLock guards the other fields. It is held while the sites are asked, so that other callers wait
	// for the result.
	refreshLock wait.Lock
	response    *adminv1.LinksResponse
	at          time.Time
}

// CachedAnswer returns a recent answer to a request from the cache, or else calls ask and caches its result. So many
// readers cause no more traffic on the links than one reader does. The caller must not modify the result.
func (s *Site) CachedAnswer(
	ctx context.Context, req *adminv1.LinksRequest, ask func() *adminv1.LinksResponse,
) (*adminv1.LinksResponse, error) {
	entry := s.cache.entryFor(question{req.GetGroup(), req.GetDay()})
	if err := entry.refreshLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer entry.refreshLock.Unlock()

	if time.Since(entry.at) >= answerMaxAge {
		response := ask()
		if err := ctx.Err(); err != nil {
			// Agents may be absent only because the caller has canceled the request, so do not cache the response.
			return nil, err
		}
		entry.response = response
		entry.at = time.Now()
	}
	return entry.response, nil
}
