package wording

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestWords(t *testing.T) {
	dial := &net.OpError{Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, Err: syscall.ECONNREFUSED}
	full := fmt.Errorf("receiving: %w", &fs.PathError{Op: "write", Path: "/var/lib/fanoutd/spool/ab/cd", Err: syscall.ENOSPC})
	for _, c := range []struct{ got, want string }{
		{Days(7 * 24 * time.Hour), "7 days"},
		{Days(24 * time.Hour), "1 day"},
		{Of(dial), "127.0.0.1:1: connection refused"},
		{Of(status.Error(codes.NotFound, "no site")), "no site"},
		{Error(full), "receiving: write: no space left on device"},
		{Error(errors.New("x")), "x"},
		{Error(fmt.Errorf("asking hq-a: %w", dial)), "asking hq-a: 127.0.0.1:1: connection refused"},
	} {
		if c.got != c.want {
			t.Errorf("%q, want %q", c.got, c.want)
		}
	}
}
