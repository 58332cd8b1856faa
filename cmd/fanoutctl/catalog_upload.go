package main

import (
	"context"
	"io"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// catalogPartBytes is the largest amount of catalog data in one gRPC message.
const catalogPartBytes = 1 << 20

// uploadCatalog sends a saved catalog to the agent while check reads it, so that no copy on disk is needed.
// The last part is sent only if check succeeds. That is safe because an agent changes nothing until it has the
// whole catalog.
func uploadCatalog(
	ctx context.Context, c *client.Client, saved io.Reader, check func(io.Reader) error,
) (*adminv1.RestoreCatalogResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.RestoreCatalog(ctx)
	if err != nil {
		return nil, err
	}

	parts := &partWriter{stream: stream}
	err = check(io.TeeReader(saved, parts))
	if parts.err != nil {
		return stream.CloseAndRecv() // This returns the reason why the stream has failed.
	}
	if err != nil {
		return nil, err
	}

	// Send the last part. If that fails, CloseAndRecv returns the reason.
	parts.send(len(parts.unsent))
	return stream.CloseAndRecv()
}

// partWriter is an io.Writer that sends its data to a stream in parts of catalogPartBytes. It always holds
// back the last part, which the caller must send.
type partWriter struct {
	stream grpc.ClientStreamingClient[adminv1.RestoreCatalogRequest, adminv1.RestoreCatalogResponse]
	// unsent is the data that was written but not sent yet.
	unsent []byte
	// err is the error of the latest Send on the stream.
	err error
}

func (w *partWriter) Write(p []byte) (int, error) {
	w.unsent = append(w.unsent, p...)
	for len(w.unsent) > catalogPartBytes && w.err == nil {
		w.send(catalogPartBytes)
	}
	return len(p), w.err
}

// send sends the first n unsent bytes in one message.
func (w *partWriter) send(n int) {
	w.err = w.stream.Send(&adminv1.RestoreCatalogRequest{Data: w.unsent[:n]})
	w.unsent = w.unsent[n:]
}
