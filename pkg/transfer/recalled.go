package transfer

import (
	"context"

	"google.golang.org/grpc"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// gRPC drops what arrives for a request that was recalled, so a site can't see those bytes. It asks its source.

// maxAnswered is the number of recent requests whose progress a server remembers.
const maxAnswered = 4096

// requestID names a request at its server.
type requestID struct {
	site string
	id   uint64
}

func idOf(req *transferv1.FetchRequest) requestID {
	return requestID{req.GetCaller().GetSite(), req.GetId()}
}

// sendAnswered answers the request for an empty range.
func (s *Server) sendAnswered(req *transferv1.FetchRequest, stream grpc.ServerStream) error {
	if end, known := s.answered.Peek(idOf(req)); known && req.GetId() != 0 {
		return stream.SendMsg(&transferv1.FetchResponse{Offset: end})
	}
	return nil
}

// countRecalled counts the bytes that were under way when a request was recalled. An older source does not say.
func (d *download) countRecalled(state streamState) {
	ctx, cancel := context.WithTimeout(d.flight.fetcher.ctx, d.flight.fetcher.cfg.Stall)
	defer cancel()
	if m, err := d.requestEmptyRange(ctx, state.client, state.id); err == nil && m.GetOffset() > state.pos {
		d.flight.fetcher.metrics.resent.WithLabelValues(resentRecalled).Add(float64(min(m.GetOffset(), state.end) - state.pos))
	}
}
