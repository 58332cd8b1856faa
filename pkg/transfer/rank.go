package transfer

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Rank orders content on a link: the higher priority first, and then the image that lacks less.
type Rank struct {
	Priority transferv1.Priority
	// Left is how many bytes of the whole image are still expected on the link. 0 means that it is not known.
	Left int64
	// ClientWaits means that a client waits for the image. It then goes before all pushes, and after rollouts.
	ClientWaits bool
}

// LastInClass is the Left of content that goes after all other content of its priority. No image is that large.
const LastInClass = 1 << 56

const (
	push   = transferv1.Priority_PRIORITY_PUSH
	urgent = transferv1.Priority_PRIORITY_URGENT
	// maxClass is the class of urgent content.
	maxClass = int(urgent) + 1
)

// class numbers the priorities with pulls among them. Older agents know only the priorities, and take a pull for a push.
func (r Rank) class() int {
	if r.ClientWaits || r.Priority > push {
		return int(r.Priority) + 1
	}
	return int(r.Priority)
}

// withPull returns the rank of the same content when a client waits for it, or when none does.
func (r Rank) withPull(clientWaits bool) Rank {
	r.ClientWaits = clientWaits && r.Priority <= push
	if r.ClientWaits {
		r.Priority = push
	}
	return r
}

// compare returns a negative number if r goes first. Images of about the same size are equal, so that all sites
// take the blobs of an image in the same order, however far they are.
func (r Rank) compare(other Rank) int {
	return cmp.Or(cmp.Compare(other.class(), r.class()), cmp.Compare(r.magnitude(), other.magnitude()))
}

func (r Rank) magnitude() int { return bits.Len64(uint64(r.Left)) }

// SizeClass returns the class of the image's size. Each class is eight times as large as the one before it.
func (r Rank) SizeClass() int { return r.magnitude() / 3 }

// rankOf returns what a function of a configuration says of a request, with a known priority.
func rankOf(rank func(Request) Rank, req Request) Rank {
	r := Rank{Priority: push}
	if rank != nil {
		r = rank(req)
	}
	r.Priority = min(max(r.Priority, transferv1.Priority_PRIORITY_BACKLOG), urgent)
	return r.withPull(r.ClientWaits)
}

// remoteRank returns the rank of another site's request. Urgent content may exceed a budget, so this site's own
// record decides about that.
func (s *Server) remoteRank(req *transferv1.FetchRequest) Rank {
	r := rankOf(s.cfg.Rank, requestOf(req))
	if asked := req.GetPriority(); asked > 0 && r.Priority != urgent {
		r.Priority = min(asked, urgent-1)
	}
	r.Left = max(req.GetLeft(), req.GetSize()-req.GetOffset())
	return r.withPull(req.GetClientWaits())
}

// requestOf returns what another site requests.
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

// remoteRankKey has the Rank in the context of another site's request, for the flight or the relay that serves it.
type remoteRankKey struct{}

// betweenRanges is how long a site still counts as waiting for a flight after its request has ended. On a slow link,
// the last bytes take seconds to reach it, and only then does it ask for more.
const betweenRanges = 8 * time.Second

// addRemoteWaiter notes the rank with which another site waits for the flight, if ctx is that of its request. The best priority
// counts for as long as such a site holds the flight. Its place within that priority counts only while the site waits, so
// a flight that lingers for a site that has lost interest delays nothing in its class.
func (fl *flight) addRemoteWaiter(ctx context.Context) {
	if r, ok := ctx.Value(remoteRankKey{}).(Rank); ok {
		fl.fetcher.mu.Lock()
		if r.Priority >= fl.remoteRank.Priority || time.Since(fl.remoteRankAt) > linger {
			fl.remoteRank = Rank{Priority: r.Priority, Left: LastInClass}
			fl.remoteRankAt = time.Now()
		}
		fl.waitingRanks = append(fl.waitingRanks, r)
		fl.fetcher.mu.Unlock()
		context.AfterFunc(ctx, func() { time.AfterFunc(betweenRanges, func() { fl.removeRemoteWaiter(r) }) })
	}
	if fl.updateRank() {
		fl.fetcher.reorder()
	}
}

// removeRemoteWaiter notes that a site no longer waits for the flight with a rank.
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

// updateRank gives the flight the best rank of its holders, and reports whether it has risen. No lock may be held.
func (fl *flight) updateRank() (risen bool) {
	fl.rankMu.Lock()
	defer fl.rankMu.Unlock()
	fl.fetcher.mu.Lock()
	best := fl.remoteRank
	reqs := slices.Clone(fl.reqs)
	for _, r := range fl.waitingRanks {
		if r.compare(best) < 0 {
			best = r
		}
	}
	fl.fetcher.mu.Unlock()
	for _, req := range reqs {
		r := rankOf(fl.fetcher.cfg.Rank, req)
		if r.Left == 0 && r.class() == best.class() {
			continue // this site fetches it only for others
		}
		r.Left = max(r.Left, fl.bytesLeft())
		if r.compare(best) < 0 {
			best = r
		}
	}
	previous := fl.currentRank.Swap(&best)
	return previous != nil && best.compare(*previous) < 0
}

// Reorder asks FetcherConfig.Rank again for all flights. Call it when a priority may have risen.
func (f *Fetcher) Reorder() {
	risen := false
	for _, fl := range f.allFlights() {
		risen = fl.updateRank() || risen
	}
	if risen {
		f.reorder()
	}
}

func (f *Fetcher) reorder() {
	f.slots.reorder()
	f.link.reorder()
}

// oldestShare is the part of a link that goes to the request that has waited longest, as 1/oldestShare.
const oldestShare = 32

// fairShare keeps a queue from starving its last entries.
type fairShare struct {
	overtaken int64 // how much has gone before the oldest entry
}

// pick returns the entry that is next, among those in a queue that may go: mostly the first by an order, but for a
// small share the oldest. It returns nil if none may go. Call took with the other result if the entry then goes.
func pick[T any](share *fairShare, queue []*T, mayGo func(*T) bool, order func(a, b *T) int, size func(*T) int64) (
	next *T, isOldest bool) {
	var oldest *T
	for _, entry := range queue {
		switch {
		case !mayGo(entry):
		case oldest == nil:
			oldest = entry
			next = entry
			if share.overtaken >= (oldestShare-1)*size(entry) {
				return entry, true
			}
		case order(entry, next) < 0:
			next = entry
		}
	}
	return next, next == oldest
}

func (s *fairShare) record(size int64, isOldest bool) {
	s.overtaken += size
	if isOldest {
		s.overtaken = 0
	}
}
