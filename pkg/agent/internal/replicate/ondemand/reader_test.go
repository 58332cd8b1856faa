package ondemand

import (
	"errors"
	"io"
	"strings"
	"testing"
)

func TestReader_HoldsBackTheLastByte(t *testing.T) {
	const blob = "0123456789"
	corrupt := errors.New("corrupt")
	for _, tt := range []struct {
		from    int64
		verdict error
		want    string
	}{{0, nil, blob}, {7, nil, "789"}, {0, corrupt, "012345678"}, {9, corrupt, ""}} {
		r := &reader{size: int64(len(blob)), verify: func() error { return tt.verdict },
			open: func(offset int64) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(blob[offset:])), nil }}
		_, _ = r.Seek(tt.from, io.SeekStart)
		if got, err := io.ReadAll(r); string(got) != tt.want || !errors.Is(err, tt.verdict) {
			t.Errorf("%+v: got %q, %v", tt, got, err)
		}
	}
}
