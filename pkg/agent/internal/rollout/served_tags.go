package rollout

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// servedRecheckDelay is the pause before a site that still serves a rolled-back release is asked again.
const servedRecheckDelay = 10 * time.Second

// servedTags asks sites which images their registries serve under tags that they do not follow, and remembers the
// answers. A rollback needs that, because an agent that has lost its data does not report such tags.
//
// A servedTags lives for one term of leadership.
type servedTags struct {
	// ctx ends with the term.
	ctx context.Context
	ask func(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error)
	// slots is a semaphore that limits the concurrent requests.
	slots   chan struct{}
	wg      sync.WaitGroup
	answers lru.Cache[receiptKey, servedTag]

	mu    sync.Mutex
	sites map[string]*tagQuestions
}

// servedTag is the answer of a site's registry about one tag.
type servedTag struct {
	receipt trust.Receipt
	at      time.Time
}

// tagQuestions is the state of the requests to one site.
type tagQuestions struct {
	// open has the questions of the next request, by the text of their refs.
	open     map[string]receiptKey
	inFlight bool
	retryAt  time.Time
}

// newServedTags returns the servedTags for one term of leadership, which ends with ctx.
func (r *Runner) newServedTags(ctx context.Context) *servedTags {
	return &servedTags{
		ctx:     ctx,
		ask:     r.AskServed,
		slots:   make(chan struct{}, maxReceiptRequests),
		answers: lru.New[receiptKey, servedTag](maxConfirmed),
		sites:   map[string]*tagQuestions{},
	}
}

// wait waits until all requests have ended.
func (s *servedTags) wait() { s.wg.Wait() }

// answer implements FabricView.Served. It asks the site in the background if there is no answer yet, and again
// and again while the registry serves the release.
func (s *servedTags) answer(site *treev1.SiteHealth, ref catalog.Ref, revision uint64, releaseDigest string) *trust.Receipt {
	key := receiptKey{site.GetGroup(), site.GetSite(), ref, revision}
	served, isAnswered := s.answers.Get(key)
	if !isAnswered {
		s.request(key)
		return nil
	}

	if served.receipt.Shown == releaseDigest && time.Since(served.at) >= servedRecheckDelay {
		s.request(key)
	}
	return &served.receipt
}

// request adds a question to the next request to its site, and starts that request if it is due.
func (s *servedTags) request(key receiptKey) {
	s.mu.Lock()
	defer s.mu.Unlock()

	questions := s.sites[key.site]
	if questions == nil {
		questions = &tagQuestions{open: map[string]receiptKey{}}
		s.sites[key.site] = questions
	}
	if len(questions.open) < maxReceiptRefs {
		questions.open[key.ref.String()] = key
	}

	if !questions.inFlight && time.Now().After(questions.retryAt) {
		questions.inFlight = true
		s.wg.Go(func() { s.fetch(key.group, key.site, questions) })
	}
}

// fetch sends the open questions to a site, and stores the answers of its registry. The next observation adds
// those that stay unanswered again.
func (s *servedTags) fetch(group, site string, questions *tagQuestions) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-s.ctx.Done():
		return
	}

	s.mu.Lock()
	unanswered := questions.open
	questions.open = map[string]receiptKey{}
	s.mu.Unlock()

	// A failed request has no receipts, so all its questions stay unanswered.
	ctx, cancel := context.WithTimeout(s.ctx, receiptTimeout)
	defer cancel()
	receipts, _ := s.ask(ctx, group, site, slices.Sorted(maps.Keys(unanswered)))
	for _, receipt := range receipts {
		key, wasRequested := unanswered[receipt.Ref]
		if wasRequested && receipt.Asked {
			s.answers.Add(key, servedTag{receipt: receipt, at: time.Now()})
			delete(unanswered, receipt.Ref)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	questions.inFlight = false
	if len(unanswered) > 0 {
		questions.retryAt = time.Now().Add(receiptRetryDelay)
	}
}
