package transfer_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/transfer"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

var (
	backlog = transfer.Rank{Priority: transferv1.Priority_PRIORITY_BACKLOG, Left: 10 << 30}
	urgent  = transfer.Rank{Priority: transferv1.Priority_PRIORITY_URGENT}
)

// ranks gives each blob a rank at all sites. Others are backlog.
type ranks struct{ sync.Map }

func (r *ranks) option(fc *transfer.FetcherConfig, sc *transfer.ServerConfig) {
	fc.Rank = func(req transfer.Request) transfer.Rank {
		if rank, ok := r.Load(req.Digest); ok {
			return rank.(transfer.Rank)
		}
		return backlog
	}
	sc.Rank = fc.Rank
}

// chain is headquarters, a province and a city, on links of one rate.
type chain struct {
	*fabric
	ranks
	hq, gd, sz *site
	seed       uint64
}

func newChain(t *testing.T, rate int64) *chain {
	c := &chain{fabric: newFabric(t)}
	c.links["hq-a"] = &link{rate: rate, delay: 20 * time.Millisecond}
	c.links["gd-a"] = &link{rate: rate, delay: 20 * time.Millisecond}
	c.hq = newSite(c.fabric, "hq", "hq-a", nil, c.option)
	c.gd = newSite(c.fabric, "hq/gd", "gd-a", upstream("hq-a"), c.option)
	c.sz = newSite(c.fabric, "hq/gd/sz", "sz-a", upstream("gd-a"), c.option)
	return c
}

func (c *chain) blob(size int) blob {
	c.seed++
	b := newBlob(c.seed, size)
	c.hq.local.put(b)
	return b
}

// fill lets sites fetch blobs until the test ends.
func (c *chain) fill(count, size int, at ...*site) (blobs []blob) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	c.t.Cleanup(func() { cancel(); wg.Wait() })
	for range count {
		b := c.blob(size)
		blobs = append(blobs, b)
		for _, s := range at {
			wg.Go(func() { _ = s.fetch(ctx, b) })
		}
	}
	return blobs
}

// timeOf returns how many seconds a site needs for a blob.
func (c *chain) timeOf(s *site, b blob) float64 {
	began := time.Now()
	if err := s.fetch(c.t.Context(), b); err != nil {
		c.t.Fatal(err)
	}
	return time.Since(began).Seconds()
}

// rateOf returns the bytes per second that a site receives during some time.
func rateOf(s *site, from string, during time.Duration) float64 {
	before := s.received(from)
	time.Sleep(during)
	return float64(s.received(from)-before) / during.Seconds()
}

// A fix overtakes a backlog that has all slots, at both hops. So does a small image of the same priority.
func TestPriority_Overtakes(t *testing.T) {
	for name, rank := range map[string]transfer.Rank{
		"push":  {Priority: transferv1.Priority_PRIORITY_PUSH, Left: 20 << 30},
		"small": {Priority: backlog.Priority, Left: 5 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newChain(t, kbit(10_000))
				c.fill(5, 4<<20, c.gd, c.sz)
				c.fill(17, 300<<10, c.gd, c.sz)
				time.Sleep(3 * time.Second)
				for _, size := range []int{20_000, 4 << 20} {
					fix := c.blob(size)
					c.Store(fix.digest, rank)
					took, own := c.timeOf(c.sz, fix), float64(size)/float64(kbit(10_000))
					if t.Logf("%d bytes took %.2f s, and need %.2f s", size, took, own); took > own+2 {
						t.Error("that is too long")
					}
				}
			})
		})
	}
}

// A blob that is already waiting at both hops goes first when its priority rises, and the others keep a small share.
func TestPriority_RisesAndNothingStarves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(2000))
		c.fill(4, 4<<20, c.gd, c.sz)
		time.Sleep(time.Second)
		late := c.fill(1, 8<<20, c.sz)[0]
		time.Sleep(5 * time.Second)
		c.Store(late.digest, transfer.Rank{Priority: transferv1.Priority_PRIORITY_ROLLOUT})
		c.sz.fetcher.Reorder() // the province learns it from the city
		before, own := c.gd.received("hq-a"), float64(8<<20)/float64(kbit(2000))
		// Behind the backlog it would take three times its own time. Windows drain first, and while the city waits for the
		// province, its link may take on backlog.
		took := c.timeOf(c.sz, late)
		if t.Logf("it took %.1f s, and needs %.1f s", took, own); took > 1.5*own {
			t.Error("that is too long")
		}
		if others := c.gd.received("hq-a") - before - 8<<20; others < 8<<20/64 {
			t.Errorf("the backlog got only %d bytes meanwhile", others)
		}
	})
}

func TestBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(8000))
		c.fill(5, 5<<20, c.gd)
		time.Sleep(3 * time.Second)
		for _, rate := range []int64{kbit(2000), 0, kbit(256), kbit(4000)} {
			c.gd.fetcher.SetBudget(transfer.Budget{Limited: true, Rate: rate})
			time.Sleep(2 * time.Second)
			if got := rateOf(c.gd, "hq-a", 20*time.Second); got < 0.92*float64(rate) || got > float64(rate) {
				t.Errorf("a budget of %d bytes a second lets %.0f of content pass", rate, got)
			}
		}
		c.gd.fetcher.SetBudget(transfer.Budget{})
		time.Sleep(time.Second)
		if got := rateOf(c.gd, "hq-a", 2*time.Second); got < 0.85*float64(kbit(8000)) {
			t.Errorf("without a budget, %.0f bytes a second pass", got)
		}
	})
}

// Only urgent content passes a stopped link, only if the budget says so, and only if the parent knows that it is urgent.
func TestBudget_Urgent(t *testing.T) {
	for name, stop := range map[string]func(*chain, transfer.Budget){
		"link":     func(c *chain, b transfer.Budget) { c.gd.fetcher.SetBudget(b) },
		"children": func(c *chain, b transfer.Budget) { c.gd.server.SetBudget(b) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newChain(t, kbit(8000))
				stop(c, transfer.Budget{Limited: true})
				old, fix := c.blob(1000), c.blob(50_000)
				c.Store(fix.digest, urgent)
				var claims ranks
				claims.Store(old.digest, urgent)
				liar := newSite(c.fabric, "hq/gd/fs", "fs-a", upstream("gd-a"), claims.option)
				var wg sync.WaitGroup
				wg.Go(func() { c.timeOf(liar, old) })
				wg.Go(func() { c.timeOf(c.sz, fix) })
				time.Sleep(time.Minute)
				if n := c.sz.received("gd-a"); n > 0 {
					t.Errorf("%d bytes have passed", n)
				}
				stop(c, transfer.Budget{Limited: true, UrgentExceeds: true})
				time.Sleep(5 * time.Second)
				if got, other := c.sz.received("gd-a"), liar.received("gd-a"); got != 50_000 || other > 0 {
					t.Errorf("%d urgent bytes and %d others have passed", got, other)
				}
				stop(c, transfer.Budget{})
				wg.Wait()
			})
		})
	}
}

// A stop ends the flights of all sites below it, also those that have begun, and says when it ends.
func TestBudget_Stop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(8000))
		b := c.blob(8 << 20)
		flight, err := c.sz.fetcher.Fetch(t.Context(), b.request())
		if err != nil {
			t.Fatal(err)
		}
		defer flight.Release()
		time.Sleep(3 * time.Second)
		want := transfer.StoppedError{Reason: "it is day", Fix: "wait", Until: time.Now().Add(time.Hour)}
		c.gd.fetcher.SetBudget(transfer.Budget{Limited: true, Stop: want})
		err = flight.Wait(t.Context())
		got, _ := transfer.StopOf(err)
		if got.Reason != want.Reason || got.Fix != want.Fix || got.Until.Sub(want.Until).Abs() > time.Second {
			t.Errorf("the flight of the city ends with %v, until %v", err, got.Until)
		}
		c.gd.fetcher.SetBudget(transfer.Budget{})
		if c.timeOf(c.sz, b); c.gd.received("hq-a") > 8<<20+4096 || c.sz.received("gd-a") > 8<<20+4096 {
			t.Errorf("the links carried %d and %d bytes", c.gd.received("hq-a"), c.sz.received("gd-a"))
		}
	})
}

// Requests that wait at the parent when a budget begins bring nothing later.
func TestBudget_RecallsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(8000))
		c.gd.fetcher.SetBudget(transfer.Budget{Limited: true})
		c.fill(3, 100_000, c.gd, c.sz)
		time.Sleep(5 * time.Second)
		c.sz.fetcher.SetBudget(transfer.Budget{Limited: true})
		c.gd.fetcher.SetBudget(transfer.Budget{})
		if got := rateOf(c.sz, "gd-a", 10*time.Second); got > 0 || c.gd.received("hq-a") == 0 {
			t.Errorf("%.0f bytes a second reach the city, and the province has %d", got, c.gd.received("hq-a"))
		}
	})
}

// What is under way when the last holder leaves does not cross the link again for the next one.
func TestRelease_KeepsWhatIsUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(1000))
		b := c.blob(1 << 20)
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
			_ = c.gd.fetch(ctx, b)
			cancel()
		}
		c.timeOf(c.gd, b)
		l := c.links["hq-a"]
		l.change(func() {
			if l.bytes > 1<<20*102/100 {
				t.Errorf("the link carried %d bytes", l.bytes)
			}
		})
	})
}

// The same holds for a request that its source kept waiting at first, and for a rise of its priority.
func TestRecall_NotWhileContentFlows(t *testing.T) {
	for _, rises := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const first, size = 8 << 20, 500 << 10 // after the first blob, one request has two pieces
			c := newChain(t, kbit(20_000))
			c.links["gd-a"].delay = 100 * time.Millisecond
			c.timeOf(c.sz, c.blob(first))
			above := c.links["hq-a"]
			above.change(func() { above.rate *= 4 }) // so that the province does not wait again between the two pieces
			c.gd.fetcher.SetBudget(transfer.Budget{Limited: true})
			time.AfterFunc(time.Second, func() { c.gd.fetcher.SetBudget(transfer.Budget{}) })
			b, l := c.blob(size), c.links["gd-a"]
			l.change(func() { l.bytes = 0 })
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go func() {
				for c.sz.received("gd-a") == first {
					time.Sleep(10 * time.Millisecond)
				}
				if rises {
					c.Store(b.digest, transfer.Rank{Priority: transferv1.Priority_PRIORITY_URGENT})
					_ = c.sz.fetch(ctx, b)
				} else {
					cancel()
				}
			}()
			_ = c.sz.fetch(ctx, b)
			c.timeOf(c.sz, b)
			l.change(func() {
				if l.bytes > size*102/100 {
					t.Errorf("with a rise %t, the link carried %d bytes", rises, l.bytes)
				}
			})
		})
	}
}

// A priority rises just after the source has begun to send. The bytes under way are lost, and the site counts them.
func TestRecall_CountsWhatWasUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 10 << 10
		c := newChain(t, kbit(20_000))
		c.links["gd-a"].delay = time.Second
		c.gd.fetcher.SetBudget(transfer.Budget{Limited: true})
		b := c.fill(1, size, c.sz)[0]
		time.Sleep(15 * time.Second)
		c.gd.fetcher.SetBudget(transfer.Budget{})
		time.Sleep(time.Second / 2)
		c.Store(b.digest, transfer.Rank{Priority: transferv1.Priority_PRIORITY_URGENT})
		c.timeOf(c.sz, b)
		time.Sleep(5 * time.Second)
		counted, l := c.sz.metric("fanout_transfer_resent_bytes_total", "recalled"), c.links["gd-a"]
		l.change(func() {
			if twice := float64(l.bytes - size); counted == 0 || twice < counted || twice > counted+1000 {
				t.Errorf("%.0f bytes are counted, and the link carried %.0f beyond the blob", counted, twice)
			}
		})
	})
}

// Children get equal shares of their parent's budget, however many streams they have.
func TestBudget_ChildrenShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(100_000))
		other := newSite(c.fabric, "hq/gx", "gx-a", upstream("hq-a"), c.option)
		c.hq.server.SetBudget(transfer.Budget{Limited: true, Rate: kbit(1000)})
		c.fill(12, 500<<10, c.gd)
		c.fill(1, 6<<20, other)
		time.Sleep(time.Minute)
		many, one := float64(c.gd.received("hq-a")), float64(other.received("hq-a"))
		if total := (many + one) / 60 / float64(kbit(1000)); total < 0.92 || total > 1 || many > 1.2*one || one > 1.2*many {
			t.Errorf("the children got %.0f and %.0f bytes, which is %.2f of the budget", many, one, total)
		}
	})
}

func TestReroute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(1000))
		b := c.fill(1, 1<<20, c.gd)[0]
		newSite(c.fabric, "hq/gd", "gd-b", nil).put(t, b)
		time.Sleep(3 * time.Second)
		c.gd.fetcher.SetBudget(transfer.Budget{Limited: true})
		now := members("gd-b")
		c.gd.sources.Store(&now)
		c.gd.fetcher.Reroute()
		if took, n := c.timeOf(c.gd, b), c.gd.received("gd-b"); took > 1 || n == 0 || n >= 1<<20 {
			t.Errorf("the other member sent %d bytes in %.1f s", n, took)
		}
	})
}
