package transfer_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// slowTree is headquarters with some blobs, and a province behind a link.
type slowTree struct {
	*fabric
	hq, gd *site
	link   *link
	blobs  []blob
	size   int64
}

func newSlowTree(t *testing.T, l *link, count, size int) *slowTree {
	s := &slowTree{fabric: newFabric(t), link: l, size: int64(count * size)}
	s.links["hq-a"] = l
	s.hq, s.gd = newSite(s.fabric, "hq", "hq-a", nil), newSite(s.fabric, "hq/gd", "gd-a", upstream("hq-a"))
	for i := range count {
		s.blobs = append(s.blobs, newBlob(uint64(i), size))
		s.hq.local.put(s.blobs[i])
	}
	return s
}

// fetchAll fetches all blobs at once, each with one attempt, and returns how long that took.
func (s *slowTree) fetchAll(at *site) time.Duration {
	began := time.Now()
	var wg sync.WaitGroup
	for _, b := range s.blobs {
		wg.Go(func() {
			if err := at.fetch(s.t.Context(), b); err != nil {
				s.t.Error(err)
			}
		})
	}
	wg.Wait()
	return time.Since(began)
}

// check compares a time with what a rate needs for the blobs, and expects that nothing was sent twice.
func (s *slowTree) check(took time.Duration, rate int64, most float64) {
	s.t.Helper()
	s.link.mu.Lock()
	defer s.link.mu.Unlock()
	ratio, bytes := took.Seconds()*float64(rate)/float64(s.size), float64(s.link.bytes)/float64(s.size)
	s.t.Logf("%.2f × the time, %.3f × the bytes, a queue of %s", ratio, bytes, s.link.longest)
	if ratio > most || bytes > 1.02 {
		s.t.Errorf("want at most %.2f × the time and 1.02 × the bytes", most)
	}
}

// A slow link is kept busy, and its queue stays short enough for heartbeats.
func TestSlowLink(t *testing.T) {
	for _, rate := range []int64{64, 512, 2000} {
		for _, delay := range []time.Duration{20 * time.Millisecond, 600 * time.Millisecond} {
			for _, count := range []int{1, 40} {
				t.Run(fmt.Sprintf("%d kbit, %s, %d blobs", rate, delay, count), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						s := newSlowTree(t, &link{rate: kbit(rate), delay: delay}, count, int(80*kbit(rate))/count)
						s.check(s.fetchAll(s.gd), kbit(rate), 1.1)
						if s.link.longest > 6*time.Second {
							t.Error("the queue is too long")
						}
						if got := s.gd.fetcher.LinkRate(); got < kbit(rate)/2 || got > kbit(rate)*3/2 {
							t.Errorf("measured %d bytes a second, want about %d", got, kbit(rate))
						}
					})
				})
			}
		}
	}
}

// A queue that others fill is no slow link, whether it is there at the start or builds up later.
func TestSlowLink_QueueOfOthers(t *testing.T) {
	for _, delay := range []time.Duration{3 * time.Second, 10 * time.Second} {
		for _, from := range []time.Duration{0, 20 * time.Second} {
			t.Run(fmt.Sprintf("%s after %s", delay, from), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					l := &link{rate: kbit(128)}
					s := newSlowTree(t, l, 1, 12<<20)
					time.AfterFunc(from, func() { l.change(func() { l.delay = delay }) })
					synctest.Wait()
					s.check(s.fetchAll(s.gd), l.rate, 1.3) // each step of the budget takes a round trip
				})
			})
		}
	}
}

// busyRegistry takes the next of some times before each read.
type busyRegistry struct {
	*localRegistry
	times []time.Duration
	reads atomic.Int64
}

func (b *busyRegistry) OpenBlob(ctx context.Context, repo, digest string, off, n int64) (io.ReadCloser, error) {
	if err := wait.For(ctx, b.times[int(b.reads.Add(1)-1)%len(b.times)]); err != nil {
		return nil, err
	}
	return b.localRegistry.OpenBlob(ctx, repo, digest, off, n)
}

// A registry that answers most requests late, and some at once, is no slow link. It does not hide one either.
func TestSlowLink_BusyRegistry(t *testing.T) {
	const s = time.Second
	for _, times := range [][]time.Duration{{0, 3 * s, 3 * s, 3 * s, 3 * s, 3 * s}, {s, 4 * s, s / 10, 5 * s, 2 * s}} {
		for rate, size := range map[int64]int{kbit(100_000): 40 << 20, kbit(128): 2 << 20} {
			t.Run(fmt.Sprint(times, rate), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f, b, l := newFabric(t), newBlob(1, size), &link{rate: rate, delay: 20 * time.Millisecond}
					f.links["hq-a"] = l
					busy := &busyRegistry{localRegistry: new(localRegistry), times: times}
					busy.put(b)
					newSite(f, "hq", "hq-a", nil, func(_ *transfer.FetcherConfig, c *transfer.ServerConfig) { c.Local = busy })
					tree := &slowTree{fabric: f, blobs: []blob{b}}
					took := tree.fetchAll(newSite(f, "hq/gd", "gd-a", upstream("hq-a")))
					l.change(func() {
						t.Logf("%s, %d requests, a queue of %s", took, busy.reads.Load(), l.longest)
						if took > time.Duration(int64(size)/rate)*s+time.Minute || l.longest >= linkQueue {
							t.Error("want at most a minute more than the link needs, and a queue that is never full")
						}
					})
				})
			})
		}
	}
}

// What was requested from a fast link takes minutes when the link becomes slow. It is not requested again.
func TestSlowLink_BecomesSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{rate: kbit(4000), delay: 20 * time.Millisecond}
		s := newSlowTree(t, l, 1, 6<<20)
		time.AfterFunc(8*time.Second, func() { l.change(func() { l.rate = kbit(64) }) })
		s.check(s.fetchAll(s.gd), kbit(64), 0.5)
	})
}

// A city waits for a province that needs half a minute for each piece, and has the blobs right after it.
func TestSlowLink_AboveTheSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowTree(t, &link{rate: kbit(64), delay: 20 * time.Millisecond}, 8, 2*piece)
		s.links["gd-a"] = &link{rate: kbit(64), delay: 20 * time.Millisecond}
		sz := newSite(s.fabric, "hq/gd/sz", "sz-a", upstream("gd-a"))
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { s.fetchAll(s.gd) })
		s.check(s.fetchAll(sz), kbit(64), 1.15)
		if n := sz.received("gd-a"); n != s.size {
			t.Errorf("the city received %d bytes, want %d", n, s.size)
		}
	})
}

// A link that never lasts for a whole piece still delivers, also through outages that end the flight.
func TestSlowLink_BreaksWithinEachPiece(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowTree(t, &link{rate: kbit(64)}, 1, 2*piece)
		for try := 1; ; try++ {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			err := s.gd.fetch(ctx, s.blobs[0])
			cancel()
			s.link.cut()
			if err == nil {
				break
			}
			if try == 6 {
				t.Fatalf("after %d bytes: %v", s.gd.received("hq-a"), err)
			}
		}
		if n := s.gd.received("hq-a"); n != s.size {
			t.Errorf("received %d bytes, want %d", n, s.size)
		}
	})
}

func TestSlowLink_DeadIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowTree(t, &link{rate: kbit(64)}, 1, 4*piece)
		fl, err := s.gd.fetcher.Fetch(t.Context(), s.blobs[0].request())
		if err != nil {
			t.Fatal(err)
		}
		defer fl.Release()
		s.link.change(func() { s.link.dead = true })
		for began := time.Now(); s.gd.fetcher.Active()[0].Err == nil; time.Sleep(10 * time.Millisecond) {
			if time.Since(began) > time.Minute {
				t.Fatal("the fetch has noticed nothing in a minute")
			}
		}
		if err := fl.Wait(t.Context()); !errors.Is(err, transfer.ErrUnavailable) {
			t.Errorf("got %v", err)
		}
	})
}

// Neither a large blob nor one that its source can't read holds up a small one.
func TestSlowLink_SmallBlobGoesFirst(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newSlowTree(t, &link{rate: kbit(128)}, 2, 5<<20)
			if hangs {
				s.hq.local.gate = newGate()
				s.hq.local.gate.open(64 << 10)
			}
			for _, b := range s.blobs {
				fl, err := s.gd.fetcher.Fetch(t.Context(), b.request())
				if err != nil {
					t.Fatal(err)
				}
				defer fl.Release()
			}
			time.Sleep(10 * time.Second)
			small := newBlob(99, 20_000)
			s.hq.put(t, small)
			began := time.Now()
			s.gd.mustFetch(t, small)
			if took := time.Since(began); took > 12*time.Second {
				t.Errorf("hangs=%v: the small blob took %s", hangs, took)
			}
		})
	}
}

// A link that one connection can't fill gets more, unless they are refused. A short link keeps one.
func TestLongLink_Long(t *testing.T) {
	const long, short = 160 * time.Millisecond, 20 * time.Millisecond
	for _, c := range []struct {
		name        string
		delay       time.Duration
		kbits       []int64 // of each connection; further ones are refused
		size        int
		least, most float64 // times the rate of the first connection
	}{
		{"long", long, slices.Repeat([]int64{2000}, 8), 16 << 20, 4, 8},
		{"refused", long, []int64{2000}, 16 << 20, 0.9, 1},
		{"short", short, slices.Repeat([]int64{2000}, 8), 16 << 20, 0.9, 1},
		{"satellite", 600 * time.Millisecond, slices.Repeat([]int64{10_000}, 8), 96 << 20, 4, 8},
		{"one slow connection", long, append(slices.Repeat([]int64{20_000}, 7), 1000), 96 << 20, 4, 7},
	} {
		if testing.Short() && c.size > 16<<20 {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			rate := kbit(c.kbits[0])
			s := newSlowTree(t, &link{rate: rate, delay: c.delay}, 1, c.size)
			for n := 1; n < len(c.kbits); n++ {
				s.links[fmt.Sprint("hq-a", n)] = &link{rate: kbit(c.kbits[n]), delay: c.delay}
				s.serve(fmt.Sprint("hq-a", n), s.hq.server)
			}
			gx := newSite(s.fabric, "hq/gx", "gx-a", upstream("hq-a"), func(fc *transfer.FetcherConfig, _ *transfer.ServerConfig) {
				fc.DialMore = func(ctx context.Context, addr string, n int) (transferv1.TransferServiceClient, error) {
					return s.dial(ctx, fmt.Sprint(addr, n))
				}
			})
			got := float64(s.size) / s.fetchAll(gx).Seconds() / float64(rate)
			t.Logf("%s: %.2f × the rate", c.name, got)
			if got < c.least || got > c.most || gx.received("hq-a") != s.size {
				t.Errorf("%s: %d of %d bytes; want %g to %g × the rate", c.name, gx.received("hq-a"), s.size, c.least, c.most)
			}
		})
	}
}
