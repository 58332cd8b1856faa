package overview

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

const (
	// servedTimeout limits the wait for all sites that are asked for one response.
	servedTimeout = 3 * time.Second
	// siteTimeout limits the wait for one site.
	siteTimeout = 2 * time.Second

	// maxAsksPerSecond limits the rate of requests to sites, for all users together.
	maxAsksPerSecond = 50
	// maxAskBurst is the number of such requests that may be sent at once.
	maxAskBurst = 1000

	// maxRefsPerRequest limits the number of refs in one request to a site.
	maxRefsPerRequest = 100
	// maxCachedReplies limits the number of cached replies.
	maxCachedReplies = 20_000
)

// question asks a site which image its registry serves for a ref. It is also the key of the cache, so a reply
// is not used again after the ref's record has changed.
type question struct {
	group, site string
	ref         catalog.Ref
	revision    uint64 // the revision of the ref's record
	digest      string // the image that the site should serve
	// purged is the digest of an image that the ref's record purges. If it is set, the question is whether the
	// registry has that image, whatever its tags are.
	purged string
}

// subject returns the ref or the image that a question is about, as a request names it.
func (q question) subject() string {
	if q.purged != "" {
		return q.ref.Repository + "@" + q.purged
	}
	return q.ref.String()
}

// reply is a site's answer to a question. The receipt is the site's statement of which image it serves. If the
// site did not answer, or its answer lacks the ref, failed is set.
type reply struct {
	at      time.Time
	failed  bool
	receipt trust.Receipt
}

// watchedReplyAge is how long a request that watches can use a cached reply.
const watchedReplyAge = 30 * time.Second

// maxAge returns how long a cached reply can be used. watch means that the user's request is repeated all the
// time, so it uses replies for longer. But a reply with an unexpected image always expires soon.
func (r reply) maxAge(q question, watch bool) time.Duration {
	if r.failed {
		if watch {
			return watchedReplyAge
		}
		return 10 * time.Second // so that not every request waits for a site that does not answer
	}

	if status.ServedDigest(r.receipt) != q.digest {
		return time.Second // the site may be about to repair that
	}
	if q.purged != "" && !r.receipt.Asked {
		return 3 * time.Second // a purge waits for the answer of the registry
	}
	if watch {
		return watchedReplyAge
	}
	return 3 * time.Second
}

// servedCache asks sites which images their registries serve, and caches the replies for a short time.
//
// The reports can't replace these questions. A report lists only the refs that differ from the catalog, and it
// passes through the groups above the site. So only the site itself can confirm what it serves.
type servedCache struct {
	// ask sends one request to a site.
	ask func(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error)

	// refreshLock is held while sites are asked, so that the next caller finds the replies in the cache. It is a
	// channel because the wait for it must end with the caller's context.
	refreshLock chan struct{}

	limiter *rate.Limiter
	poller  route.Poller
	replies lru.Cache[question, reply]
}

func newServedCache(
	ask func(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error),
) *servedCache {
	replies := lru.New[question, reply](maxCachedReplies)
	return &servedCache{
		ask:         ask,
		refreshLock: make(chan struct{}, 1),
		limiter:     rate.NewLimiter(maxAsksPerSecond, maxAskBurst),
		replies:     replies,
	}
}

// freshness decides which cached replies one call of get may use. Their age is measured at the start of the call, so
// that no reply expires while the call runs.
type freshness struct {
	began time.Time
	watch bool
}

// get returns a receipt for each question that was answered, from the cache or from the site. The questions
// about one site must be adjacent in the list.
func (s *servedCache) get(ctx context.Context, questions []question, watch bool) map[question]trust.Receipt {
	fresh := freshness{began: time.Now(), watch: watch}
	ctx, cancel := context.WithTimeout(ctx, servedTimeout)
	defer cancel()

	needsAsking := func(q question) bool { return !s.isCached(q, fresh) }
	if slices.ContainsFunc(questions, needsAsking) {
		s.refresh(ctx, questions, fresh)
	}

	out := map[question]trust.Receipt{}
	for _, q := range questions {
		if r, ok := s.cached(q, fresh); ok && !r.failed {
			out[q] = r.receipt
		}
	}
	return out
}

// cached returns the cached reply to a question, and whether there is one that is fresh enough.
func (s *servedCache) cached(q question, fresh freshness) (reply, bool) {
	r, ok := s.replies.Get(q)
	return r, ok && fresh.began.Sub(r.at) < r.maxAge(q, fresh.watch)
}

func (s *servedCache) isCached(q question, fresh freshness) bool {
	_, ok := s.cached(q, fresh)
	return ok
}

// refresh sends the questions that have no cached reply, in one request for each site. It skips the remaining sites
// when the rate limit is reached.
func (s *servedCache) refresh(ctx context.Context, questions []question, fresh freshness) {
	select {
	case s.refreshLock <- struct{}{}:
		defer func() { <-s.refreshLock }()
	case <-ctx.Done():
		return
	}

	var sites []string
	var requests [][]question // the questions for each of sites
	for _, ofSite := range splitBySite(questions) {
		toAsk := s.uncached(ofSite, fresh)
		if len(toAsk) == 0 {
			continue
		}
		if ctx.Err() != nil || !s.limiter.Allow() {
			break
		}
		sites = append(sites, toAsk[0].site)
		requests = append(requests, toAsk)
	}

	answers := route.Poll(ctx, &s.poller, sites, siteTimeout, func(ctx context.Context, i int) (any, error) {
		return nil, s.askSite(ctx, requests[i]) // no result: askSite puts the replies into the cache
	})

	// Poll may return before the slowest sites have answered. Cache a failure for these sites, so that the next
	// caller does not wait for them.
	for i, a := range answers {
		if a.Done {
			continue
		}
		for _, q := range requests[i] {
			if ctx.Err() == nil && !s.isCached(q, fresh) {
				s.replies.Add(q, reply{at: time.Now(), failed: true})
			}
		}
	}
}

// splitBySite splits a list of questions wherever the site changes.
func splitBySite(questions []question) (lists [][]question) {
	start := 0
	for i, q := range questions {
		isLastOfSite := i == len(questions)-1 || questions[i+1].site != q.site
		if isLastOfSite {
			lists = append(lists, questions[start:i+1])
			start = i + 1
		}
	}
	return lists
}

// uncached returns the questions that have no cached reply, but at most maxRefsPerRequest.
func (s *servedCache) uncached(questions []question, fresh freshness) (out []question) {
	for _, q := range questions {
		if !s.isCached(q, fresh) && len(out) < maxRefsPerRequest {
			out = append(out, q)
		}
	}
	return out
}

// askSite sends questions that are all about the same site, and caches the replies.
func (s *servedCache) askSite(ctx context.Context, questions []question) error {
	refs := make([]string, len(questions))
	for i, q := range questions {
		refs[i] = q.subject()
	}

	receipts, err := s.ask(ctx, questions[0].group, questions[0].site, refs)
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err() // the caller has canceled the request, so no failure of the site is cached
	}

	byRef := map[string]trust.Receipt{}
	for _, r := range receipts {
		byRef[r.Ref] = r
	}
	for _, q := range questions {
		// An older agent ignores the questions about images. Their receipts then stay empty.
		r, ok := byRef[q.subject()]
		lacksRef := !ok && q.purged == ""
		s.replies.Add(q, reply{at: time.Now(), failed: err != nil || lacksRef, receipt: r})
	}
	return err
}
