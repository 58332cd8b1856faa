package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Local reads the site's own registry. Its methods return ErrNotFound for missing content.
type Local interface {
	// OpenBlob reads length bytes from off. The length is never 0.
	OpenBlob(ctx context.Context, repository, digest string, off, length int64) (io.ReadCloser, error)
	// StatBlob returns the size of a blob.
	StatBlob(ctx context.Context, repository, digest string) (size int64, err error)
}

// ServerConfig configures a Server. Spool and Authorize are required.
type ServerConfig struct {
	Spool *store.Spool
	// Self identifies this site. If it is set, callers that are neither in this group nor below it get only
	// complete content, so that no two sites wait for each other. Groups below this one can also read content
	// that is still arriving. If it is nil, every caller counts as below.
	Self *transferv1.Caller
	// Local is this site's registry. It is nil for a witness, which has no registry.
	Local Local

	// Flights finds the flight (the running fetch) of a digest, as Fetcher.Lookup does. If it is nil, content
	// is served only when it is complete.
	Flights func(digest string) (*Flight, bool)
	// Manifests returns a manifest, or ErrNotFound or store.ErrNotFound if it is missing. If it is nil, the
	// server has no manifests.
	Manifests func(ctx context.Context, req *transferv1.ManifestsRequest, digest string) (store.Manifest, error)
	// Near finds a site in this group or below it that has the complete blob, for a caller above this group.
	// It also returns the purpose with which to ask that site. It returns ErrNotFound if there is no such
	// site. Near may be nil.
	Near func(ctx context.Context, p *transferv1.Purpose, digest string) (transferv1.TransferServiceClient,
		*transferv1.Purpose, error)

	// Authorize checks the identity of the caller, and whether it may read the digests for the purpose p,
	// which names the record that needs them. It refuses with ErrDenied or a gRPC status. The caller treats
	// any other error as temporary.
	//
	// If far is set, the caller requests the content from wherever this site can get it, so Authorize may ask
	// other sites for the facts that it needs. Otherwise the request is only about content at this site, and
	// asking other sites could lead back to this site.
	Authorize func(
		ctx context.Context, caller *transferv1.Caller, p *transferv1.Purpose, far bool, digests ...string,
	) error

	// ReadThrough starts to fetch content that this site lacks. It returns ErrNotFound if this site does not
	// fetch the content. The server releases the returned Flight. ReadThrough may be nil.
	ReadThrough func(ctx context.Context, req *transferv1.FetchRequest) (*Flight, error)
	// PassOn relays a range that ReadThrough cannot get because the spool cannot hold the blob (see
	// SpoolTooSmall). It should call Fetcher.Relay, or return ErrLater if this site's registry will have the
	// blob. It may be nil.
	PassOn func(ctx context.Context, req *transferv1.FetchRequest) (*Relay, error)
	// ConfirmMissing searches further for blobs that this site lacks. It returns the blobs that cannot be
	// found, and whether that result is certain. If ConfirmMissing is nil, no result is certain.
	ConfirmMissing func(
		ctx context.Context, req *transferv1.FindMissingRequest, missing []string,
	) (still []string, certain bool)

	// Project describes a project of Harbor at headquarters, after it has checked the caller. If it is nil, no project
	// is known.
	Project func(ctx context.Context, req *transferv1.DescribeProjectRequest) (*transferv1.DescribeProjectResponse, error)
	// Deltas provides the deltas. If it is nil, the server offers none.
	Deltas Deltas
	// Fellow reports whether the caller is a member of this group. If it is nil, the group's name is compared
	// with Self's.
	Fellow func(caller *transferv1.Caller) bool

	// Upload limits the sent bytes. Nil means unlimited.
	Upload *rate.Limiter
	// Rank is as in FetcherConfig. The server uses it to decide whether a request is urgent, and to rank the
	// requests of older agents, which send no priority.
	Rank func(Request) Rank
	// SlowReader is how long a peer may take to accept one message. After that its stream ends, so that a
	// stopped peer does not prevent eviction; the peer can request the rest again. The default is
	// DefaultSlowReader.
	SlowReader time.Duration

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

const (
	// DefaultSlowReader is enough for one message over a very slow link.
	DefaultSlowReader = 5 * time.Minute
	// memberTimeout is how long a member of the group waits for a flight that does not yet fetch from outside
	// the group. It also bounds how long two members that ask each other can wait.
	memberTimeout = 10 * time.Second
	// maxParallelStats is the number of blobs that one FindMissing looks up in the registry at a time.
	maxParallelStats = 8
)

// Server answers other agents' requests for content: Fetch sends a range of a blob, FindMissing reports which
// blobs this site lacks, and Manifests sends manifests.
//
// The answer depends on where the caller is. For a site in hq/gd, a caller in hq/gd is a member, one in
// hq/gd/sz is below, and one in hq is above. A caller above asks only for content that it has lost.
type Server struct {
	transferv1.UnimplementedTransferServiceServer
	cfg     ServerConfig
	log     *slog.Logger
	metrics *serveMetrics

	link     scheduler    // decides which piece is sent next
	upward   scheduler    // applies only the budget for content that returns to a group above
	lastSent atomic.Int64 // when content for a group below last asked for its turn, in Unix nanoseconds
	// answeredUpTo has, for each recent request, the offset up to which it was answered. A caller asks for
	// that after it has cancelled a request, to count the bytes that were lost on the way.
	answeredUpTo lru.Cache[requestID, int64]

	mu            sync.Mutex
	verifications map[string]*verification // of suspected blobs, by digest
}

var _ transferv1.TransferServiceServer = (*Server)(nil)

// NewServer validates cfg and returns a Server. The server must be registered with a grpc.Server made with
// ServerOptions.
func NewServer(cfg ServerConfig) (*Server, error) {
	if cfg.Spool == nil || cfg.Authorize == nil {
		return nil, errors.New("transfer: a server needs Spool and Authorize")
	}
	if cfg.Fellow == nil && cfg.Self.GetGroup() == "" {
		return nil, errors.New("transfer: a server needs Fellow or Self")
	}

	if cfg.Fellow == nil {
		group := cfg.Self.GetGroup()
		cfg.Fellow = func(c *transferv1.Caller) bool { return c.GetGroup() == group }
	}
	if cfg.SlowReader <= 0 {
		cfg.SlowReader = DefaultSlowReader
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}

	metrics, err := newServeMetrics(cfg.Registerer)
	if err != nil {
		return nil, fmt.Errorf("registering metrics: %w", err)
	}
	answered := lru.New[requestID, int64](maxAnswered)
	return &Server{
		cfg:           cfg,
		log:           cfg.Logger,
		metrics:       metrics,
		link:          scheduler{configuredLimit: limit{cfg.Upload}},
		verifications: make(map[string]*verification),
		answeredUpTo:  answered,
	}, nil
}

// SetBudget limits the total content that goes to all groups below, in addition to ServerConfig.Upload.
func (s *Server) SetBudget(b Budget) { s.link.setBudget(b) }

// SetUpwardBudget limits the content that returns to a group above, which has lost it.
func (s *Server) SetUpwardBudget(b Budget) { s.upward.setBudget(b) }

// LastSent returns when content for a group below was last sent, or last began to wait for a limit.
func (s *Server) LastSent() time.Time { return time.Unix(0, s.lastSent.Load()) }

// Fetch implements transferv1.TransferServiceServer.
func (s *Server) Fetch(req *transferv1.FetchRequest,
	stream grpc.ServerStreamingServer[transferv1.FetchResponse]) error {
	s.metrics.streams.Inc()
	defer s.metrics.streams.Dec()
	err := toStatus(s.fetch(req, stream))
	if err != nil {
		s.metrics.refused.WithLabelValues(status.Code(err).String()).Inc()
		s.log.Debug("fetch refused or cut", "peer", req.GetCaller().GetSite(), "digest", req.GetDigest(),
			"error", err)
	}
	return err
}

// fetch checks and serves a Fetch call. It returns the errors of this package.
func (s *Server) fetch(
	req *transferv1.FetchRequest, stream grpc.ServerStreamingServer[transferv1.FetchResponse],
) error {
	end, err := checkFetch(req)
	if err != nil {
		return err
	}
	ctx := stream.Context()
	if err := s.authorizeFetch(ctx, req); err != nil {
		return err
	}

	// An empty range asks how far an earlier request with the same ID was answered.
	if req.GetOffset() == end {
		return s.sendAnswered(req, stream)
	}
	s.answeredUpTo.Remove(idOf(req)) // the caller may have used the ID before a restart

	out := s.newSender(req, stream)
	ctx = context.WithValue(ctx, remoteRankKey{}, out.rank) // a flight that serves the request gets this rank

	// Send in a separate goroutine, so that this handler can return when the peer accepts no data: gRPC ends
	// a blocked send only when the handler returns. The goroutine then ends with the stream's context.
	done := make(chan error, 1)
	go func() {
		err := s.serve(ctx, req, end, out)
		s.delayStopForOlder(ctx, out, err)
		done <- err
	}()

	select {
	case err := <-done:
		return err
	case <-out.stuck:
		return fmt.Errorf("%w: the receiver accepted no data for %s; it can request the rest again",
			ErrUnavailable, s.cfg.SlowReader)
	}
}

// newSender returns the sender of the answer to req. It closes its channel stuck if the caller does not accept a
// message within ServerConfig.SlowReader.
func (s *Server) newSender(req *transferv1.FetchRequest, stream grpc.ServerStream) *sender {
	out := &sender{
		server:        s,
		stream:        stream,
		req:           req,
		rank:          s.remoteRank(req),
		stuck:         make(chan struct{}),
		callerIsBelow: !s.cfg.Fellow(req.GetCaller()) && s.isBelow(req.GetCaller()),
	}
	markStuck := sync.OnceFunc(func() { close(out.stuck) })
	out.timer = time.AfterFunc(s.cfg.SlowReader, markStuck)
	out.timer.Stop() // sendMsg starts it for each message
	return out
}

// FindMissing implements transferv1.TransferServiceServer. Digests that are still arriving are not among the
// missing ones.
func (s *Server) FindMissing(ctx context.Context, req *transferv1.FindMissingRequest) (
	*transferv1.FindMissingResponse, error) {
	resp, err := s.findMissing(ctx, req)
	return resp, toStatus(err)
}

// findMissing implements FindMissing. It returns the errors of this package.
func (s *Server) findMissing(
	ctx context.Context, req *transferv1.FindMissingRequest,
) (*transferv1.FindMissingResponse, error) {
	if err := checkCaller(req.GetCaller(), req.GetPurpose()); err != nil {
		return nil, err
	}
	digests := req.GetDigests()
	if err := checkDigests(digests); err != nil {
		return nil, err
	}
	const mayAskOtherSites = false
	if err := s.cfg.Authorize(ctx, req.GetCaller(), req.GetPurpose(), mayAskOtherSites, digests...); err != nil {
		return nil, err
	}

	states, registryFailed, err := s.blobStates(ctx, req)
	if err != nil {
		return nil, err
	}

	resp := new(transferv1.FindMissingResponse)
	for i, digest := range digests {
		switch states[i] {
		case blobMissing:
			if !s.isNear(ctx, req, digest) {
				resp.Missing = append(resp.Missing, digest)
			}
		case blobArriving:
			resp.Arriving = append(resp.Arriving, digest)
		}
	}

	if len(resp.Missing) > 0 && s.cfg.ConfirmMissing != nil {
		resp.Missing, resp.Certain = s.cfg.ConfirmMissing(ctx, req, resp.Missing)
		// A registry that could not answer may have the blob, so the result is usually not certain then.
		if resp.Certain && registryFailed {
			resp.Certain = s.trustsSources(req)
		}
	}
	return resp, nil
}

// blobState says whether this site has a blob.
type blobState int

const (
	blobMissing  blobState = iota
	blobHere               // the spool or the registry has the complete blob
	blobArriving           // the blob has a flight that the caller may follow
)

// blobStates returns the state of each requested digest. A blob about which the registry could not answer counts
// as missing, and registryFailed reports whether there was such a blob.
func (s *Server) blobStates(
	ctx context.Context, req *transferv1.FindMissingRequest,
) (_ []blobState, registryFailed bool, _ error) {
	states := make([]blobState, len(req.GetDigests()))
	var anyStatFailed atomic.Bool
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallelStats)
	for i, digest := range req.GetDigests() {
		states[i] = s.stateInSpool(req, digest)
		if states[i] != blobMissing || s.cfg.Local == nil {
			continue
		}

		group.Go(func() error {
			_, err := s.cfg.Local.StatBlob(groupCtx, req.GetPurpose().GetRepository(), digest)
			if err == nil {
				states[i] = blobHere
			} else if !errors.Is(err, ErrNotFound) {
				anyStatFailed.Store(true)
			}
			return groupCtx.Err()
		})
	}
	if err := group.Wait(); err != nil {
		return nil, false, err
	}
	return states, anyStatFailed.Load(), nil
}

// stateInSpool returns the state of a blob without asking the registry.
func (s *Server) stateInSpool(req *transferv1.FindMissingRequest, digest string) blobState {
	if st, err := s.cfg.Spool.Stat(digest); err == nil && st.Committed {
		return blobHere
	}
	// A caller that sets AskSources needs to know whether the sources still have the blob. A running flight does
	// not prove that, so the blob counts as arriving only for other callers.
	if s.isArriving(req.GetCaller(), digest) && !req.GetAskSources() {
		return blobArriving
	}
	return blobMissing
}

// isNear reports whether the caller is above this group, and another site in this group or below it has the
// blob. For such a caller, the blob is not missing.
func (s *Server) isNear(ctx context.Context, req *transferv1.FindMissingRequest, digest string) bool {
	if !s.isAbove(req.GetCaller()) || s.cfg.Near == nil {
		return false
	}
	_, _, err := s.cfg.Near(ctx, req.GetPurpose(), digest)
	return err == nil
}

// trustsSources reports whether a blob is certainly missing when this site's sources lack it, even if this
// site's registry could not answer. All of these must be true:
//
//   - The caller has asked for the sources to be searched.
//   - This site is below headquarters (the group without a parent), so its registry has only content from its sources.
//   - The caller is below this group.
func (s *Server) trustsSources(req *transferv1.FindMissingRequest) bool {
	return req.GetAskSources() && !s.isAtHeadquarters() && s.isBelow(req.GetCaller())
}

// Manifests implements transferv1.TransferServiceServer. It leaves out the manifests that it does not find.
func (s *Server) Manifests(req *transferv1.ManifestsRequest,
	stream grpc.ServerStreamingServer[transferv1.ManifestsResponse]) error {
	return toStatus(s.manifests(req, stream))
}

// manifests implements Manifests. It returns the errors of this package.
func (s *Server) manifests(
	req *transferv1.ManifestsRequest, stream grpc.ServerStreamingServer[transferv1.ManifestsResponse],
) error {
	ctx := stream.Context()
	if err := checkCaller(req.GetCaller(), req.GetPurpose()); err != nil {
		return err
	}
	if err := checkDigests(req.GetDigests()); err != nil {
		return err
	}
	// AtHand means that the caller wants only the manifests that are at this site.
	mayAskOtherSites := !req.GetAtHand()
	if err := s.cfg.Authorize(ctx, req.GetCaller(), req.GetPurpose(), mayAskOtherSites, req.GetDigests()...); err != nil {
		return err
	}

	if s.cfg.Manifests == nil {
		return nil
	}
	for _, digest := range req.GetDigests() {
		manifest, err := s.cfg.Manifests(ctx, req, digest)
		if errors.Is(err, ErrNotFound) || errors.Is(err, store.ErrNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("manifest %s: %w", digest, err)
		}
		if len(manifest.Content) > MaxManifest {
			return fmt.Errorf("%w: manifest %s has %d bytes, at most %d", ErrSize, digest, len(manifest.Content),
				MaxManifest)
		}

		// A manifest counts against ServerConfig.Upload, but goes first and is not subject to the budget.
		err = s.link.spend(ctx, turnRequest{
			rank:  func() Rank { return Rank{Priority: urgent} },
			group: req.GetCaller().GetGroup(),
			size:  int64(len(manifest.Content)),
		})
		if err != nil {
			return err
		}
		err = stream.Send(&transferv1.ManifestsResponse{
			Manifest: &transferv1.Manifest{
				MediaType: manifest.MediaType,
				Digest:    manifest.Digest,
				Content:   manifest.Content,
			},
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// mayFollow reports whether the caller may follow a running flight, which means to get the blob while it is
// still arriving. The rules keep two sites from waiting for each other:
//
//   - A member of this group may follow a flight that does not depend on another member.
//   - A group below may always follow. It serves only complete content upwards, so this site never waits for it.
//   - No other caller may follow.
func (s *Server) mayFollow(c *transferv1.Caller, handle *Flight) bool {
	if s.cfg.Fellow(c) {
		return handle.memberMayFollow()
	}
	return s.isBelow(c)
}

// isAtHeadquarters reports whether this site's group has no parent.
func (s *Server) isAtHeadquarters() bool { return grouppath.Parent(s.cfg.Self.GetGroup()) == "" }

// isBelow reports whether the caller's group is below this one. Without ServerConfig.Self, that is always so.
func (s *Server) isBelow(c *transferv1.Caller) bool {
	own := s.cfg.Self.GetGroup()
	return own == "" || grouppath.Below(c.GetGroup(), own)
}

// isAbove reports whether the caller's group is above this one.
func (s *Server) isAbove(c *transferv1.Caller) bool {
	return c.GetGroup() != "" && grouppath.Below(s.cfg.Self.GetGroup(), c.GetGroup())
}

// isArriving reports whether the digest has a flight that the caller may follow.
func (s *Server) isArriving(c *transferv1.Caller, digest string) bool {
	handle, ok := s.lookupFlight(digest)
	if !ok {
		return false
	}
	defer handle.Release()
	return s.mayFollow(c, handle)
}

// lookupFlight returns a handle on the running flight of a digest, if there is one. The caller must release
// it.
func (s *Server) lookupFlight(digest string) (*Flight, bool) {
	if s.cfg.Flights == nil {
		return nil, false
	}
	return s.cfg.Flights(digest)
}
