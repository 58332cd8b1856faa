package transfer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Relay is a range of a blob that is forwarded from a source to another site. This site stores nothing of it.
type Relay struct {
	remoteRange
	close func()
}

// relays records to which site each blob is being relayed. Only one site gets a blob at a time, because the
// blob would otherwise cross the link from the source once for each site. Other sites get ErrLater, and may
// then find the blob at the first site.
type relays struct {
	mu       sync.Mutex
	byDigest map[string]*relayLease
}

// leasePause is how long a site keeps its relayLease between two ranges.
const leasePause = 10 * time.Second

// relayLease is the exclusive right of one site to have a blob relayed.
type relayLease struct {
	caller   string    // the group and the name of that site
	users    int       // the number of ranges that are being relayed
	lastUsed time.Time // when the last range ended
	// The bytes before the offset relayedBefore had already passed this site when the lease began. The metrics
	// count them as resent.
	relayedBefore int64
}

// acquire returns the lease of a blob for one range. It returns ErrLater if another site than the caller has
// the lease. relayedBefore is used only for a new lease. The caller must call release when the range ends.
func (r *relays) acquire(digest, caller string, relayedBefore int64) (*relayLease, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	for d, lease := range r.byDigest {
		if lease.users == 0 && now.Sub(lease.lastUsed) > leasePause {
			delete(r.byDigest, d)
		}
	}

	lease := r.byDigest[digest]
	if lease != nil && lease.caller != caller {
		return nil, fmt.Errorf("%w: %s is being handed through to %s", ErrLater, digest, lease.caller)
	}
	if lease == nil {
		lease = &relayLease{caller: caller, relayedBefore: relayedBefore}
		if r.byDigest == nil {
			r.byDigest = map[string]*relayLease{}
		}
		r.byDigest[digest] = lease
	}
	lease.users++
	return lease, nil
}

// release ends one range of a lease. It renews the lease only if the range has relayed content.
//
// If failed ranges renewed the lease too, sites could wait forever for a lost blob: the site with the lease
// asks other sites, they ask this site in turn, and they get ErrLater because of that same lease.
func (r *relays) release(lease *relayLease, hasRelayed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	lease.users--
	if hasRelayed {
		lease.lastUsed = time.Now()
	}
}

// Relay requests a range of a blob for another site, and returns when the first source has begun to send it.
// It is for blobs that the spool cannot hold. It returns ErrLater if the blob is being relayed to a different
// site.
func (f *Fetcher) Relay(ctx context.Context, req *transferv1.FetchRequest) (*Relay, error) {
	end, err := checkFetch(req)
	if err != nil {
		return nil, err
	}

	blob := requestOf(req)
	f.mu.Lock()
	passed := f.passedBytes[blob.Digest]
	f.mu.Unlock()
	caller := req.GetCaller().GetGroup() + " " + req.GetCaller().GetSite()
	lease, err := f.relays.acquire(blob.Digest, caller, passed)
	if err != nil {
		return nil, err
	}

	failures := &SourcesError{Digest: blob.Digest}
	for _, choose := range f.sourceChoosers() {
		sources, err := choose(ctx, blob)
		if err != nil {
			failures.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		for _, src := range f.penalties.reorder(sources, claim{blob.Digest, blob.Size}) {
			relay, err := f.relayFrom(ctx, src, blob, req.GetOffset(), end, lease)
			if err == nil {
				return relay, nil
			}
			failures.add(src, err)
		}
	}

	f.relays.release(lease, false /* hasRelayed */)
	return nil, failures
}

// relayFrom requests a range from a source and waits for its first bytes.
func (f *Fetcher) relayFrom(
	ctx context.Context, src Source, blob Request, off, end int64, lease *relayLease,
) (*Relay, error) {
	client, err := f.cfg.Dial(ctx, src.Addr)
	if err != nil {
		return nil, fmt.Errorf("dialling: %w", err)
	}

	// The range keeps the rank of the requesting site, if ctx carries one.
	rank, ok := ctx.Value(remoteRankKey{}).(Rank)
	if !ok {
		rank = rankOf(f.cfg.Rank, blob)
	}
	// The requesting site has already fitted the size of the range to its link. So the request waits only for
	// the rate limits of this site's scheduler, and is not cut or paced.
	turn, err := f.link.acquire(ctx, turnRequest{
		rank:     func() Rank { return rank },
		off:      off,
		size:     end - off,
		budgeted: src.Upstream,
	})
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	in := &relayInput{fetcher: f, source: src, digest: blob.Digest, lease: lease, turn: turn, cancel: cancel}
	in.peer = f.peers.acquire(src.Addr)
	in.watchdog = newStallWatch(in.peer, f.cfg.Stall, cancel)
	in.stream, err = client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:      f.cfg.Self,
		Purpose:     blob.Purpose(),
		Digest:      blob.Digest,
		Size:        blob.Size,
		Offset:      off,
		Length:      end - off,
		ReadThrough: src.ReadThrough,
		Suspect:     f.penalties.isSuspect(src, claim{blob.Digest, blob.Size}),
		Priority:    rank.Priority,
		Left:        rank.Left,
		ClientWaits: rank.ClientWaits,
	})
	if err != nil {
		in.close()
		return nil, wireError(ctx, err)
	}
	in.watchdog.watchConnectionOf(in.stream.Context())
	return in.startRelay(ctx, off, end)
}

// relayInput is the request with which a Relay gets its range from one source.
type relayInput struct {
	fetcher *Fetcher
	source  Source
	digest  string
	lease   *relayLease

	turn     *turn       // the scheduler's permission to use the link
	peer     *peer       // records when the source last sent content
	watchdog *stallWatch // cancels the stream if the source falls silent
	stream   grpc.ClientStream
	cancel   context.CancelCauseFunc // cancels the stream
}

// startRelay waits for the first bytes of the range, and returns the Relay that reads it. If that fails, it closes
// the input but keeps the lease, which the next source needs. ctx is the context of the stream.
func (in *relayInput) startRelay(ctx context.Context, off, end int64) (*Relay, error) {
	relay := &Relay{remoteRange: remoteRange{expected: expectedRange{pos: off, end: end}}}
	relay.recv = func(m any) error { return in.receive(ctx, m, relay.expected.pos) }
	if err := relay.next(ctx); err != nil {
		in.close()
		return nil, err
	}

	relay.close = func() {
		in.close()
		in.fetcher.relays.release(in.lease, true /* hasRelayed */)
	}
	return relay, nil
}

// receive reads the next message into m, a *receivedMessage, and counts its bytes. They belong at the offset off.
func (in *relayInput) receive(ctx context.Context, m any, off int64) error {
	in.watchdog.arm()
	defer in.watchdog.disarm()
	if err := in.stream.RecvMsg(m); err != nil {
		if cause := context.Cause(ctx); errors.Is(cause, ErrStalled) {
			return cause // the watchdog has cancelled the stream
		}
		return err
	}

	n := m.(*receivedMessage).size()
	in.turn.recordBytes(int64(n))
	in.countRelayed(off, n)
	return nil
}

// close ends the request, and releases all that it holds except the lease.
func (in *relayInput) close() {
	in.turn.end()
	in.watchdog.disarm()
	in.fetcher.peers.release(in.source.Addr)
	in.cancel(nil)
}

// countRelayed records n relayed bytes at the offset off in the metrics.
func (in *relayInput) countRelayed(off int64, n int) {
	f := in.fetcher
	f.countReceived(in.source, in.peer, n)
	if in.source.Upstream {
		f.metrics.link.WithLabelValues(linkBlob).Add(float64(n))
	}

	f.mu.Lock()
	f.notePassed(in.digest, off+int64(n))
	f.mu.Unlock()
	if off < in.lease.relayedBefore {
		f.metrics.resent.WithLabelValues(resentPassed).Add(float64(n))
	}
}

// passOn returns an origin that relays the requested range from another site.
func (s *Server) passOn(ctx context.Context, req *transferv1.FetchRequest, out *sender) (*origin, error) {
	// Report to the receiver that this site is waiting. The relay may wait for a budget, and it detects a
	// silent source itself.
	out.isHeldBack.Store(true)
	defer out.isHeldBack.Store(false)
	r, err := s.cfg.PassOn(ctx, req)
	if err != nil {
		return nil, err
	}
	return &origin{name: "relay", read: r.read, close: r.close}, nil
}
