package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// fromNear forwards a range from a site at or below this group to a caller above it. It keeps nothing of it
// and does not wait for a flight, because the flight of a blob that the groups above lack may be waiting for
// this very caller.
func (s *Server) fromNear(ctx context.Context, req *transferv1.FetchRequest, end int64) (*origin, error) {
	client, purpose, err := s.cfg.Near(ctx, req.GetPurpose(), req.GetDigest())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:  s.cfg.Self,
		Purpose: purpose,
		Digest:  req.GetDigest(),
		Size:    req.GetSize(),
		Offset:  req.GetOffset(),
		Length:  end - req.GetOffset(),
	})
	if err != nil {
		cancel()
		return nil, wireError(ctx, err)
	}
	r := &remoteRange{recv: stream.RecvMsg, want: expected{pos: req.GetOffset(), end: end}}
	return &origin{name: "near", read: r.read, close: cancel}, nil
}

// remoteRange reads the messages of a Fetch from another site as bytes.
type remoteRange struct {
	recv func(m any) error
	want expected
	rest []byte
}

func (r *remoteRange) read(ctx context.Context, p []byte, _ int64) (int, error) {
	if len(r.rest) == 0 {
		if err := r.next(ctx); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (r *remoteRange) next(ctx context.Context) error {
	m := &piece{FetchResponse: new(transferv1.FetchResponse)}
	defer m.free()
	err := r.recv(m)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: at byte %d of %d", ErrTruncated, r.want.pos, r.want.end)
	}
	if err != nil {
		return wireError(ctx, err)
	}
	n := m.size()
	if err := r.want.check(m, n); err != nil {
		return err
	}
	r.want.pos += int64(n)
	r.rest = r.rest[:0]
	return m.each(func(b []byte) error {
		r.rest = append(r.rest, b...)
		return nil
	})
}
