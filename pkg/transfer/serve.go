package transfer

import (
	"context"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// serve sends the requested range, which ends at the offset end. It finds an origin (a place that has the
// blob, such as the spool or the registry), and then reads and sends piece by piece. Each piece first waits
// for a turn, the permission of the link's scheduler.
func (s *Server) serve(ctx context.Context, req *transferv1.FetchRequest, end int64, out *sender) error {
	// Check the budget first, so that nothing is fetched for a request that it refuses.
	if out.callerIsBelow && s.link.isStopped() {
		if err := s.waitForBudget(ctx, req, out); err != nil {
			return err
		}
	}

	stopReporting := s.reportWaiting(ctx, req, out)
	began := time.Now()
	blobOrigin, err := s.findOrigin(ctx, req, end, out)
	stopReporting()
	if err != nil {
		return err
	}
	out.reportSlowLookup(blobOrigin, time.Since(began))
	defer blobOrigin.close()

	for pos := req.GetOffset(); pos < end; {
		restOfPiece := store.PieceSize - pos%store.PieceSize
		buf := buffers.Get(int(min(restOfPiece, end-pos)))
		n, err := s.readAndWaitForTurn(ctx, blobOrigin, *buf, pos, out)
		if err != nil {
			buffers.Put(buf)
			return fmt.Errorf("reading %s at byte %d: %w", req.GetDigest(), pos, err)
		}

		*buf = (*buf)[:n]
		if err := out.send(buf, pos, blobOrigin.name); err != nil {
			return err
		}
		pos += int64(n)
	}
	return nil
}

// waitForBudget waits until the budget lets the request pass, or refuses it. It asks for a turn of 0 bytes, which
// costs nothing.
func (s *Server) waitForBudget(ctx context.Context, req *transferv1.FetchRequest, out *sender) error {
	stopReporting := s.reportWaiting(ctx, req, out)
	defer stopReporting()
	return out.waitForTurn(ctx, req.GetOffset(), 0 /* size */)
}

// readAndWaitForTurn reads bytes at the offset off into buf, and returns their number when they may be sent.
func (s *Server) readAndWaitForTurn(ctx context.Context, from *origin, buf []byte, off int64, out *sender) (int, error) {
	stopReporting := s.reportWaiting(ctx, out.req, out)
	defer stopReporting()

	n, err := from.read(ctx, buf, off)
	if err != nil {
		return 0, err
	}
	return n, out.waitForTurn(ctx, off, int64(n))
}

// In the header lookupKey, a source reports how long it has waited for its registry, if that was longer than
// shortLookup.
const (
	lookupKey   = "fanout-lookup"
	shortLookup = 100 * time.Millisecond
)

// reportSlowLookup tells the receiver if it took long to find the blob in the registry. The receiver measures its
// link by the time that a request takes, and would otherwise mistake a slow registry for a slow link.
func (s *sender) reportSlowLookup(from *origin, took time.Duration) {
	if from.name == "registry" && took > shortLookup {
		// This fails only if a report of waiting was already sent, and then the receiver does not measure the request.
		_ = s.stream.SetHeader(metadata.Pairs(lookupKey, took.Round(shortLookup).String()))
	}
}

// lookupOf returns the time in the header lookupKey of a stream, or 0 if there is none. The stream must
// already have brought a message.
func lookupOf(stream grpc.ClientStream) (took time.Duration) {
	if header, _ := stream.Header(); len(header[lookupKey]) > 0 {
		took, _ = time.ParseDuration(header[lookupKey][0])
	}
	return took
}

// These are the times between the messages of reportWaiting.
const (
	// firstWaiting is short, so that the receiver soon learns that its request does not use the link.
	firstWaiting = 100 * time.Millisecond
	// nextWaiting is short enough that the receiver does not treat the stream as stalled.
	nextWaiting = DefaultStall / 3
)

// reportWaiting sends the receiver a message from time to time while this site is still fetching the blob, or
// holds the request back for a limit or a verification. It does so only if the request allows such messages. It
// continues until stop is called. The caller must send nothing on the stream meanwhile.
func (s *Server) reportWaiting(ctx context.Context, req *transferv1.FetchRequest, out *sender) (stop func()) {
	if !req.GetReportWaiting() {
		return func() {}
	}

	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		pause := firstWaiting
		for wait.For(ctx, pause) == nil {
			pause = nextWaiting
			if out.isHeldBack.Load() || s.isArriving(req.GetCaller(), req.GetDigest()) {
				// If this fails, sending the next piece fails with the same error.
				_ = out.sendMsg(&transferv1.FetchResponse{Waiting: true})
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// sender sends the pieces of one request in their turns, and detects a peer that accepts no data.
type sender struct {
	server *Server
	stream grpc.ServerStream
	req    *transferv1.FetchRequest
	rank   Rank

	callerIsBelow bool        // the caller belongs to a group below this one
	isHeldBack    atomic.Bool // the request is being held back, which reportWaiting reports to the receiver

	timer *time.Timer   // runs while a message is being sent, and closes stuck
	stuck chan struct{} // closed when the peer did not accept a message in time
}

// waitForTurn waits until size bytes at the offset off may be sent. Content for a group above must first pass
// the upward budget.
func (s *sender) waitForTurn(ctx context.Context, off, size int64) error {
	if s.callerIsBelow {
		s.server.lastSent.Store(time.Now().UnixNano())
	}
	s.isHeldBack.Store(true)
	defer s.isHeldBack.Store(false)

	if s.server.isAbove(s.req.GetCaller()) {
		err := s.server.upward.spend(ctx, turnRequest{
			rank:     func() Rank { return s.rank },
			budgeted: true,
			off:      off,
			size:     size,
		})
		if err != nil {
			return err
		}
	}

	return s.server.link.spend(ctx, turnRequest{
		rank:     func() Rank { return s.rank },
		group:    s.req.GetCaller().GetGroup(),
		budgeted: s.callerIsBelow,
		off:      off,
		size:     size,
	})
}

// send sends the bytes in buf, which belong at the offset off, and takes ownership of buf. from is the name of
// their origin, for the metric.
func (s *sender) send(buf *[]byte, off int64, from string) error {
	data := mem.NewBuffer(buf, &buffers)
	defer data.Free()
	n := data.Len()
	m := &outgoingPiece{off: off, crc: crc32.Checksum(data.ReadOnlyData(), castagnoli), data: data}
	if err := s.sendMsg(m); err != nil {
		return err
	}

	s.server.answeredUpTo.Add(idOf(s.req), off+int64(n))
	s.server.metrics.sent.WithLabelValues(from).Add(float64(n))
	return nil
}

// sendMsg sends one message. If the peer does not accept it within ServerConfig.SlowReader, stuck is closed.
func (s *sender) sendMsg(m any) error {
	s.timer.Reset(s.server.cfg.SlowReader)
	defer s.timer.Stop()
	return s.stream.SendMsg(m)
}
