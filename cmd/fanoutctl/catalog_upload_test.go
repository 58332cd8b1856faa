package main

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// sentParts is a stream that keeps what is sent.
type sentParts struct {
	grpc.ClientStreamingClient[adminv1.RestoreCatalogRequest, adminv1.RestoreCatalogResponse]
	data []byte
}

func (s *sentParts) Send(r *adminv1.RestoreCatalogRequest) error {
	if len(r.GetData()) > catalogPartBytes {
		return errors.New("the part is too large")
	}
	s.data = append(s.data, r.GetData()...)
	return nil
}

// TestPartWriter_HoldsBackTheEnd: an agent must not have a whole catalog that the command may still refuse.
func TestPartWriter_HoldsBackTheEnd(t *testing.T) {
	for _, size := range []int64{1, catalogPartBytes, catalogPartBytes + 1, 3 * catalogPartBytes} {
		var all bytes.Buffer
		stream := &sentParts{}
		w := &partWriter{stream: stream}
		if _, err := io.CopyN(io.MultiWriter(w, &all), rand.NewChaCha8([32]byte{}), size); err != nil {
			t.Fatal(err)
		}
		if len(w.unsent) == 0 || len(w.unsent) > catalogPartBytes || !bytes.Equal(append(stream.data, w.unsent...), all.Bytes()) {
			t.Errorf("of %d bytes, %d were sent and %d are held", size, len(stream.data), len(w.unsent))
		}
	}
}
