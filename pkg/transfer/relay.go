package transfer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Relay is a range of a blob that is forwarded from a source to another site. Nothing of it is kept here.
type Relay struct {
	remoteRange
	close func()
}

// relays records to which site each blob is relayed. Only one site gets a blob at a time, because the blob
// would cross the link to the source once for each. The others get ErrLater, and may then find the blob at
// the first site.
type relays struct {
	mu sync.Mutex
	m  map[string]*relayLease
}

// leasePause is how long a site keeps its lease between two ranges.
const leasePause = 10 * time.Second

type relayLease struct {
	asker         string
	users         int
	last          time.Time // end of the last range
	relayedBefore int64     // the bytes before this offset were relayed to another site before
}

// take allows a site to have a blob relayed, or refuses with ErrLater.
func (r *relays) take(digest, asker string, passed int64) (*relayLease, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for d, one := range r.m {
		if one.users == 0 && now.Sub(one.last) > leasePause {
			delete(r.m, d)
		}
	}
	one := r.m[digest]
	if one != nil && one.asker != asker {
		return nil, fmt.Errorf("%w: %s is being handed through to %s", ErrLater, digest, one.asker)
	}
	if one == nil {
		one = &relayLease{asker: asker, relayedBefore: passed}
		if r.m == nil {
			r.m = map[string]*relayLease{}
		}
		r.m[digest] = one
	}
	one.users++
	return one, nil
}

// put ends a range. One that brought nothing does not renew the lease. Its site asks others next, and if those were told
// to wait for it, it would wait forever for a blob that is lost.
func (r *relays) put(one *relayLease, brought bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	one.users--
	if brought {
		one.last = time.Now()
	}
}

// Relay requests a range of a blob from the sources and forwards it to another site. It is for blobs that the
// spool cannot hold.
func (f *Fetcher) Relay(ctx context.Context, req *transferv1.FetchRequest) (*Relay, error) {
	end, err := checkFetch(req)
	if err != nil {
		return nil, err
	}
	r := requestOf(req)
	f.mu.Lock()
	passed := f.passed[r.Digest]
	f.mu.Unlock()
	lease, err := f.relays.take(r.Digest, req.GetCaller().GetGroup()+" "+req.GetCaller().GetSite(), passed)
	if err != nil {
		return nil, err
	}
	all := &SourcesError{Digest: r.Digest}
	for _, choose := range f.choices() {
		sources, err := choose(ctx, r)
		if err != nil {
			all.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		for _, src := range f.bad.reorder(sources, claim{r.Digest, r.Size}) {
			relay, err := f.relayFrom(ctx, src, r, req.GetOffset(), end, lease)
			if err == nil {
				return relay, nil
			}
			all.add(src, err)
		}
	}
	f.relays.put(lease, false)
	return nil, all
}

// relayFrom requests a range from a source and waits for its first bytes.
func (f *Fetcher) relayFrom(ctx context.Context, src Source, req Request, off, end int64,
	lease *relayLease) (*Relay, error) {
	client, err := f.cfg.Dial(ctx, src.Addr)
	if err != nil {
		return nil, fmt.Errorf("dialling: %w", err)
	}
	// The caller's own pacer has chosen the size of the range, so only the limits apply.
	rank, ok := ctx.Value(askedKey{}).(Rank)
	if !ok {
		rank = rankOf(f.cfg.Rank, req)
	}
	turn, err := f.link.take(ctx, wish{
		rank:     func() Rank { return rank },
		off:      off,
		size:     end - off,
		budgeted: src.Upstream,
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	peer := f.peers.get(src.Addr)
	w := newWatch(peer, f.cfg.Stall, cancel)
	release := func() {
		turn.end()
		w.disarm()
		f.peers.put(src.Addr)
		cancel(nil)
	}
	stream, err := client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:      f.cfg.Self,
		Purpose:     req.Purpose(),
		Digest:      req.Digest,
		Size:        req.Size,
		Offset:      off,
		Length:      end - off,
		ReadThrough: src.ReadThrough,
		Suspect:     f.bad.suspect(src, claim{req.Digest, req.Size}),
		Priority:    rank.Priority,
		Left:        rank.Left,
		ClientWaits: rank.ClientWaits,
	})
	if err != nil {
		release()
		return nil, wireError(ctx, err)
	}
	w.follow(stream.Context())
	r := &Relay{remoteRange: remoteRange{want: expected{pos: off, end: end}}}
	r.recv = func(m any) error {
		w.arm()
		defer w.disarm()
		err := stream.RecvMsg(m)
		if cause := context.Cause(ctx); err != nil && errors.Is(cause, ErrStalled) {
			return cause
		}
		if err == nil {
			turn.got(int64(m.(*piece).size()))
			f.relayedBytes(src, peer, req.Digest, r.want.pos, m.(*piece).size(), lease)
		}
		return err
	}
	if err := r.next(ctx); err != nil {
		release()
		return nil, err
	}
	r.close = func() {
		release()
		f.relays.put(lease, true)
	}
	return r, nil
}

// relayedBytes counts bytes that are being relayed.
func (f *Fetcher) relayedBytes(src Source, peer *peer, digest string, off int64, n int, lease *relayLease) {
	f.count(src, peer, n)
	if src.Upstream {
		f.metrics.link.WithLabelValues(linkBlob).Add(float64(n))
	}
	f.mu.Lock()
	f.notePassed(digest, off+int64(n))
	f.mu.Unlock()
	if off < lease.relayedBefore {
		f.metrics.resent.WithLabelValues(resentPassed).Add(float64(n))
	}
}

// passOn relays the requested range from another site.
func (s *Server) passOn(ctx context.Context, req *transferv1.FetchRequest, out *sender) (*origin, error) {
	out.held.Store(true) // the relay may wait for a budget, and notices a silent source itself
	defer out.held.Store(false)
	r, err := s.cfg.PassOn(ctx, req)
	if err != nil {
		return nil, err
	}
	return &origin{name: "relay", read: r.read, close: r.close}, nil
}
