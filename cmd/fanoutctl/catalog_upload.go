package main

import (
	"context"
	"io"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// catalogPart is the size of the data in one message.
const catalogPart = 1 << 20

// upload sends a saved catalog while check reads it, so that it needs no copy on a disk. The last part is sent only if
// check succeeds. An agent changes nothing before it has the whole catalog.
func upload(ctx context.Context, c *client.Client, saved io.Reader, check func(io.Reader) error) (*adminv1.RestoreCatalogResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.RestoreCatalog(ctx)
	if err != nil {
		return nil, err
	}
	parts := &partWriter{stream: stream}
	err = check(io.TeeReader(saved, parts))
	if parts.err != nil {
		return stream.CloseAndRecv() // the response has the reason
	}
	if err != nil {
		return nil, err
	}
	parts.send(len(parts.held))
	return stream.CloseAndRecv()
}

// partWriter sends what is written in parts, and always holds back the last one.
type partWriter struct {
	stream grpc.ClientStreamingClient[adminv1.RestoreCatalogRequest, adminv1.RestoreCatalogResponse]
	held   []byte
	err    error // of the stream
}

func (w *partWriter) Write(p []byte) (int, error) {
	w.held = append(w.held, p...)
	for len(w.held) > catalogPart && w.err == nil {
		w.send(catalogPart)
	}
	return len(p), w.err
}

func (w *partWriter) send(n int) {
	w.err = w.stream.Send(&adminv1.RestoreCatalogRequest{Data: w.held[:n]})
	w.held = w.held[n:]
}
