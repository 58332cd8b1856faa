package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// fromNear serves a caller above this group, which has lost a blob. It returns an origin (a place from which a
// request is served) that forwards the range from a near site: a site in this group or below it that has the
// complete blob. This site stores nothing of the range, which ends at the offset end.
//
// It never waits for a flight. The groups above lack the blob, so a flight may be waiting for this very
// caller.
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

	r := &remoteRange{recv: stream.RecvMsg, expected: expectedRange{pos: req.GetOffset(), end: end}}
	return &origin{name: "near", read: r.read, close: cancel}, nil
}

// remoteRange reads the messages of a Fetch from another site as bytes.
type remoteRange struct {
	recv     func(m any) error // receives the next message of the stream
	expected expectedRange
	unread   []byte // the rest of the last message
}

// read implements origin.read. It ignores the offset, because a range is read in order.
func (r *remoteRange) read(ctx context.Context, p []byte, _ int64) (int, error) {
	if len(r.unread) == 0 {
		if err := r.next(ctx); err != nil {
			return 0, err
		}
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// next receives and checks the next message, and copies its data to r.unread.
func (r *remoteRange) next(ctx context.Context) error {
	msg := &receivedMessage{FetchResponse: new(transferv1.FetchResponse)}
	defer msg.free()
	err := r.recv(msg)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: at byte %d of %d", ErrTruncated, r.expected.pos, r.expected.end)
	}
	if err != nil {
		return wireError(ctx, err)
	}

	n := msg.size()
	if err := r.expected.check(msg, n); err != nil {
		return err
	}
	r.expected.pos += int64(n)

	r.unread = r.unread[:0]
	return msg.each(func(b []byte) error {
		r.unread = append(r.unread, b...)
		return nil
	})
}
