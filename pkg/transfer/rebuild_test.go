package transfer_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// Whatever a rebuild writes, the flight ends with the right blob, and its source is not blamed.
func TestRebuild(t *testing.T) {
	const size = 1<<20 + 5
	for name, write := range map[string]func(io.Writer, []byte) error{
		"right":     func(w io.Writer, b []byte) error { _, err := w.Write(b); return err },
		"false":     func(w io.Writer, b []byte) error { _, err := w.Write(make([]byte, size)); return err },
		"truncated": func(w io.Writer, b []byte) error { _, err := w.Write(b[:size-1]); return err },
		"fails":     func(w io.Writer, b []byte) error { _, _ = w.Write(make([]byte, size/2)); return errors.New("damaged") },
		"endless": func(w io.Writer, b []byte) (err error) {
			for err == nil {
				_, err = w.Write(b[:1000])
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newChain(t, kbit(8000))
				b, saved := c.blob(size), int64(0)
				city := newSite(c.fabric, "hq/gx", "gx-a", upstream("hq-a"), func(fc *transfer.FetcherConfig, _ *transfer.ServerConfig) {
					fc.Rebuild = func(ctx context.Context, r *transfer.Rebuild) error {
						saved, _ = r.Write(ctx, 100, func(w io.Writer) error { return write(w, b.data) })
						return nil
					}
				})
				took, got := c.timeOf(city, b), city.received("hq-a")
				if name == "right" && (got != 0 || saved != size-100) || name != "right" && (got != size || saved != 0 || took > 2) {
					t.Errorf("%d bytes came in %.1f s, and %d were saved", got, took, saved)
				}
			})
		})
	}
}

// The readers of a false blob fail, and may end the context before Write returns. That must not hide the false delta.
func TestRebuild_FalseAndCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(8000))
		b := c.blob(1 << 20)
		var got error
		city := newSite(c.fabric, "hq/gx", "gx-a", upstream("hq-a"), func(fc *transfer.FetcherConfig, _ *transfer.ServerConfig) {
			fc.Rebuild = func(ctx context.Context, r *transfer.Rebuild) error {
				ctx, cancel := context.WithCancel(ctx)
				_, got = r.Write(ctx, 100, func(w io.Writer) error {
					defer cancel()
					_, err := w.Write(make([]byte, len(b.data)))
					return err
				})
				return nil
			}
		})
		if city.mustFetch(t, b); !errors.Is(got, transfer.ErrCorrupt) {
			t.Errorf("Write returned %v, want ErrCorrupt", got)
		}
	})
}
