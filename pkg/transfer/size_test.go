package transfer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/fanout-io/fanout/pkg/transfer"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// sized returns a request that states another size than the blob has.
func (b blob) sized(size int) transfer.Request {
	req := b.request()
	req.Size = int64(size)
	return req
}

// TestFetch_WrongSize: if a manifest states a wrong size for a layer, the error contains both sizes, and a
// manifest with the right size then gets the layer from the same source.
func TestFetch_WrongSize(t *testing.T) {
	b := newBlob(41, 5<<20)
	for _, size := range []int{0, 1, len(b.data) - 1, len(b.data) + 1, 2 * len(b.data)} {
		for _, from := range []string{"spool", "registry"} {
			t.Run(fmt.Sprint(size, " from ", from), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newFabric(t)
					hq := newSite(f, "hq", "hq-a", nil)
					if from == "spool" {
						hq.put(t, b)
					} else {
						hq.local.put(b)
					}
					newSite(f, "hq/gd", "gd-a", upstream("hq-a"))
					sz := newSite(f, "hq/gd/sz", "sz-a", upstream("gd-a"))
					_, err := sz.fetcher.Fetch(t.Context(), b.sized(size))
					if err == nil {
						t.Fatal("fetched")
					}
					if !errors.Is(err, transfer.ErrSize) || errors.Is(err, transfer.ErrUnavailable) {
						t.Errorf("err = %v", err)
					}
					if size > 0 && !strings.Contains(err.Error(),
						fmt.Sprintf("has %d bytes, asked for with %d", len(b.data), size)) {
						t.Errorf("no sizes in %v", err)
					}
					if n := sz.received("gd-a"); n > 0 {
						t.Errorf("%d bytes came for nothing", n)
					}
					sz.mustFetch(t, b)
				})
			})
		}
	}
}

// TestFetch_WrongSizeFromEarlierVersion: a source that sends as many bytes as requested, whatever the blob's
// size, is not penalized when they do not match the digest.
func TestFetch_WrongSizeFromEarlierVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFabric(t)
		b := newBlob(42, 5<<20)
		f.serve("hq-a", goodFake(b))
		s := newSite(f, "hq/gd", "gd-a", upstream("hq-a"))
		for range 3 {
			fl, err := s.fetcher.Fetch(t.Context(), b.sized(len(b.data)-1))
			if err == nil {
				err = fl.Wait(t.Context())
				fl.Release()
			}
			if err == nil {
				t.Fatal("fetched")
			}
		}
		if err := s.fetch(t.Context(), b); err != nil {
			t.Error(err)
		}
	})
}

// startWithSize starts a site that has fetched the first MiB with the given size and waits for more.
func startWithSize(t *testing.T, b blob, size int) (s *site, source *site, fl *transfer.Flight) {
	f := newFabric(t)
	source = newSite(f, "hq", "hq-a", nil)
	source.local.put(b)
	early := true // the source can't tell at first
	source.local.gate = newGate()
	source.local.gate.open(1 << 20)
	s = newSite(f, "hq/gd", "gd-a", upstream("hq-a"),
		func(fc *transfer.FetcherConfig, _ *transfer.ServerConfig) {
			dial := fc.Dial
			fc.Dial = func(ctx context.Context, addr string) (transferv1.TransferServiceClient, error) {
				if early {
					addr = "early"
				}
				return dial(ctx, addr)
			}
		})
	f.serve("early", &fake{fetch: func(req *transferv1.FetchRequest, send sendFunc, ctx context.Context) error {
		off, end := rangeOf(req)
		if err := sendRange(b.data, off, min(end, 1<<20), piece, send); err != nil || end <= 1<<20 {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	}})
	fl, err := s.fetcher.Fetch(t.Context(), b.sized(size))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	if have, _ := fl.Progress(); have != 1<<20 {
		t.Fatalf("%d bytes have come", have)
	}
	early = false
	return s, source, fl
}

// TestFetch_WrongSizeMeanwhile: of two running requests for one blob the one with the wrong size ends,
// whichever started first.
func TestFetch_WrongSizeMeanwhile(t *testing.T) {
	b := newBlob(43, 3<<20)
	t.Run("right after wrong", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s, hq, wrong := startWithSize(t, b, len(b.data)-1)
			defer wrong.Release()
			hq.local.gate.open(int64(len(b.data)))
			if err := s.fetch(t.Context(), b); err != nil {
				t.Error(err)
			}
			if err := wrong.Wait(t.Context()); !errors.Is(err, transfer.ErrSize) {
				t.Errorf("the wrong one ended with %v", err)
			}
		})
	})
	t.Run("wrong after right", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s, hq, right := startWithSize(t, b, len(b.data))
			_, err := s.fetcher.Fetch(t.Context(), b.sized(len(b.data)+1))
			if !errors.Is(err, transfer.ErrSize) {
				t.Errorf("err = %v", err)
			}
			select {
			case <-right.Done():
				t.Error("the right one has ended")
			default:
			}
			// It does not drop the progress of an interrupted fetch either.
			right.Release()
			synctest.Wait()
			_, err = s.fetcher.Fetch(t.Context(), b.sized(len(b.data)-1))
			if !errors.Is(err, transfer.ErrSize) {
				t.Errorf("err = %v", err)
			}
			hq.local.gate.open(int64(len(b.data)))
			if err := s.fetch(t.Context(), b); err != nil {
				t.Error(err)
			}
			if n := s.received("hq-a"); n != int64(len(b.data)) {
				t.Errorf("%d bytes came for a blob of %d", n, len(b.data))
			}
		})
	})
}
