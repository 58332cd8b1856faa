package transfer

import (
	"context"

	"google.golang.org/grpc"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// The scheduler may recall a request: it cancels the request, which is then sent again with a new rank or
// budget. gRPC drops the bytes that still arrive for a cancelled request, so the site can't count them itself.
// Instead it asks its source how far the source has answered. That question is a request for an empty range,
// with the ID of the recalled request.

// maxAnswered is the number of recent requests whose progress a server remembers.
const maxAnswered = 4096

// requestID identifies a request at its server, by the calling site and the ID that this caller has chosen.
type requestID struct {
	site string
	id   uint64
}

func idOf(req *transferv1.FetchRequest) requestID {
	return requestID{req.GetCaller().GetSite(), req.GetId()}
}

// sendAnswered answers a request for an empty range. If the request has the ID of a recent request, it sends
// the offset up to which that request was answered. Otherwise it sends nothing.
func (s *Server) sendAnswered(req *transferv1.FetchRequest, stream grpc.ServerStream) error {
	if end, known := s.answeredUpTo.Peek(idOf(req)); known && req.GetId() != 0 {
		return stream.SendMsg(&transferv1.FetchResponse{Offset: end})
	}
	return nil
}

// countRecalled adds the bytes that were under way when a request was recalled to the metric of the resent
// bytes. It counts nothing if the source does not report them, as in older versions of fanout.
func (d *download) countRecalled(state streamState) {
	ctx, cancel := context.WithTimeout(d.flight.fetcher.ctx, d.flight.fetcher.cfg.Stall)
	defer cancel()

	answer, err := d.requestEmptyRange(ctx, state.client, state.id)
	if err == nil && answer.GetOffset() > state.pos {
		underWay := min(answer.GetOffset(), state.end) - state.pos
		d.flight.fetcher.metrics.resent.WithLabelValues(resentRecalled).Add(float64(underWay))
	}
}
