package transfer

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Rank orders content on a link. The higher priority goes first, and within a priority the image with fewer
// missing bytes.
//
// This site's own requests get their rank from FetcherConfig.Rank. Other sites send a rank with each request.
// A flight, which may serve several of both, has the best of their ranks: see updateRank.
type Rank struct {
	Priority transferv1.Priority
	// Left is how many bytes of the whole image are still expected on the link. 0 means that it is not known.
	Left int64
	// ClientWaits means that a client is waiting to pull the image. The image then goes before all pushes, but
	// after rollouts.
	ClientWaits bool
}

// LastInClass is the value of Rank.Left for content that goes after all other content of its priority. No
// image is that large.
const LastInClass = 1 << 56

const (
	push   = transferv1.Priority_PRIORITY_PUSH
	urgent = transferv1.Priority_PRIORITY_URGENT
	// maxClass is the class of urgent content.
	maxClass = int(urgent) + 1
)

// class returns the priority on a finer scale, which has an extra step for pulls (content that a client waits
// for): backlog, push, pull, rollout, urgent. A higher class goes first. Older agents support only the
// priorities, and treat a pull as a push.
func (r Rank) class() int {
	// A pull has the priority push, and takes the step above it. So the higher priorities move up by one too.
	if r.ClientWaits || r.Priority > push {
		return int(r.Priority) + 1
	}
	return int(r.Priority)
}

// withPull returns the rank of the same content, depending on whether a client waits for it. A pull always has
// the priority push. Content of a higher priority never counts as a pull, since it already goes before pulls.
func (r Rank) withPull(clientWaits bool) Rank {
	if !clientWaits || r.Priority > push {
		r.ClientWaits = false
		return r
	}

	r.ClientWaits = true
	r.Priority = push
	return r
}

// compare returns a negative number if r goes before other, and a positive number if it goes after it. Images
// of about the same size compare as equal, so that all sites take the blobs of an image in the same order,
// whatever their progress.
func (r Rank) compare(other Rank) int {
	return cmp.Or(cmp.Compare(other.class(), r.class()), cmp.Compare(r.magnitude(), other.magnitude()))
}

// magnitude returns the number of bits of Left, so it grows by one whenever the size doubles.
func (r Rank) magnitude() int { return bits.Len64(uint64(r.Left)) }

// SizeClass groups images by their missing bytes (Left). Each size class spans three doublings, so it is eight
// times as large as the one before it. It is unrelated to the class of the priority.
func (r Rank) SizeClass() int { return r.magnitude() / 3 }

// rankOf calls rankFunc, the Rank function of a configuration, and limits the result to the valid priorities.
// If rankFunc is nil, the request has the priority push.
func rankOf(rankFunc func(Request) Rank, req Request) Rank {
	r := Rank{Priority: push}
	if rankFunc != nil {
		r = rankFunc(req)
	}
	r.Priority = min(max(r.Priority, transferv1.Priority_PRIORITY_BACKLOG), urgent)
	return r.withPull(r.ClientWaits)
}

// remoteRank returns the rank of another site's request. Urgent content may exceed a budget, so a request is
// urgent only if this site's own record makes it urgent. Any other request gets the priority that the caller
// names, if any, but at most the priority below urgent.
func (s *Server) remoteRank(req *transferv1.FetchRequest) Rank {
	r := rankOf(s.cfg.Rank, requestOf(req))
	if asked := req.GetPriority(); asked > transferv1.Priority_PRIORITY_UNSPECIFIED && r.Priority != urgent {
		r.Priority = min(asked, urgent-1)
	}
	r.Left = max(req.GetLeft(), req.GetSize()-req.GetOffset())
	return r.withPull(req.GetClientWaits())
}

// requestOf converts another site's request to a Request.
func requestOf(req *transferv1.FetchRequest) Request {
	p := req.GetPurpose()
	return Request{
		Repository: p.GetRepository(),
		Tag:        p.GetTag(),
		Revision:   p.GetRevision(),
		Root:       p.GetRoot(),
		Digest:     req.GetDigest(),
		Size:       req.GetSize(),
		Delta:      DeltaOf(req.GetDelta()),
	}
}

// remoteRankKey is the context key for the Rank of another site's request. The flight or the relay that serves
// the request reads it.
type remoteRankKey struct{}

// betweenRanges is how long a site still counts as waiting for a flight after its request has ended. On a slow
// link, the last bytes take seconds to reach that site, and only then does it ask for more.
const betweenRanges = 8 * time.Second

// addRemoteWaiter records that another site waits for the flight, if ctx carries the rank of that site's
// request. That rank counts until betweenRanges after the end of ctx. In any case it updates the flight's rank.
func (fl *flight) addRemoteWaiter(ctx context.Context) {
	if r, ok := ctx.Value(remoteRankKey{}).(Rank); ok {
		fl.fetcher.mu.Lock()
		fl.rememberPriority(r.Priority)
		fl.waitingRanks = append(fl.waitingRanks, r)
		fl.fetcher.mu.Unlock()

		stopWaiting := func() { fl.removeRemoteWaiter(r) }
		context.AfterFunc(ctx, func() { time.AfterFunc(betweenRanges, stopWaiting) })
	}

	if risen := fl.updateRank(); risen {
		fl.fetcher.applyRisenRanks()
	}
}

// rememberPriority keeps the priority of another site's request for the time after that site has left. The
// flight then continues for a while (linger), but ranks last within the priority, so that it delays no other
// content of its class. The caller holds Fetcher.mu.
func (fl *flight) rememberPriority(priority transferv1.Priority) {
	// A lower priority does not replace one that was asked for recently.
	if priority < fl.remotePriority.Priority && time.Since(fl.remotePriorityAt) <= linger {
		return
	}
	fl.remotePriority = Rank{Priority: priority, Left: LastInClass}
	fl.remotePriorityAt = time.Now()
}

// removeRemoteWaiter records that a site which waited with the rank r no longer waits for the flight.
func (fl *flight) removeRemoteWaiter(r Rank) {
	fl.fetcher.mu.Lock()
	fl.waitingRanks = without(fl.waitingRanks, r)
	fl.fetcher.mu.Unlock()
	if fl.ctx.Err() == nil {
		fl.updateRank()
	}
}

// rank returns the rank that updateRank found last.
func (fl *flight) rank() Rank { return *fl.currentRank.Load() }

// updateRank gives the flight the best rank among the other sites that wait for it and this site's own requests.
// It reports whether the rank has risen. The caller must hold no lock.
func (fl *flight) updateRank() (risen bool) {
	fl.rankMu.Lock()
	defer fl.rankMu.Unlock()

	fl.fetcher.mu.Lock()
	best := fl.bestRemoteRank()
	ownRequests := slices.Clone(fl.reqs)
	fl.fetcher.mu.Unlock()

	for _, req := range ownRequests {
		own := rankOf(fl.fetcher.cfg.Rank, req)
		// If this site expects no bytes of the image for itself, it fetches the blob only for other sites. So
		// within the same class, their rank applies.
		isOnlyForOthers := own.Left == 0
		if isOnlyForOthers && own.class() == best.class() {
			continue
		}
		own.Left = max(own.Left, fl.bytesLeft()) // the image lacks at least the rest of this blob
		if own.compare(best) < 0 {
			best = own
		}
	}

	previous := fl.currentRank.Swap(&best)
	return previous != nil && best.compare(*previous) < 0
}

// bestRemoteRank returns the best rank among the sites that wait now and the remembered priority. The caller
// holds Fetcher.mu.
func (fl *flight) bestRemoteRank() Rank {
	best := fl.remotePriority
	for _, r := range fl.waitingRanks {
		if r.compare(best) < 0 {
			best = r
		}
	}
	return best
}

// Reorder calls FetcherConfig.Rank again for all flights. Call it when a priority may have risen.
func (f *Fetcher) Reorder() {
	risen := false
	for _, fl := range f.allFlights() {
		if fl.updateRank() {
			risen = true
		}
	}
	if risen {
		f.applyRisenRanks()
	}
}

// applyRisenRanks applies risen ranks to the flights that wait for a slot, and to the requests on the link.
func (f *Fetcher) applyRisenRanks() {
	f.slots.reorder()
	f.link.reorder()
}
