package transfer_test

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

const smallSpool = 8 << 20

// spool gives a site a spool of that size.
func spool(t testing.TB, size int64) siteOption {
	return func(fc *transfer.FetcherConfig, sc *transfer.ServerConfig) {
		st, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: size})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { st.Close() })
		fc.Spool, sc.Spool = st.Spool(), st.Spool()
	}
}

// later is the ReadThrough of a site whose registry is still getting the blob.
func later(_ *transfer.FetcherConfig, sc *transfer.ServerConfig) {
	sc.PassOn = func(context.Context, *transferv1.FetchRequest) (*transfer.Relay, error) {
		return nil, transfer.ErrLater
	}
}

// receive uploads a blob that the spool cannot hold to a site's registry.
func (s *site) receive(ctx context.Context, b blob) error {
	if fl, err := s.fetcher.Fetch(ctx, b.request()); !transfer.SpoolTooSmall(err) {
		if err == nil {
			fl.Release()
		}
		return errors.New("the blob has a place in the spool")
	}
	p, err := s.fetcher.Pass(ctx, b.request(), 0)
	if err != nil {
		return err
	}
	defer p.Release()
	got := make([]byte, len(b.data))
	for off := int64(0); off < int64(len(got)); {
		n, err := p.Wait(ctx, off)
		if err != nil {
			return err
		}
		if _, err := p.ReadAt(got[off:off+n], off); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		off += n
		p.Free(off)
	}
	if digestOf(got) != b.digest {
		return errors.New("other content came")
	}
	s.local.put(blob{got, b.digest})
	return nil
}

// A layer three times as large as the spools passes through three groups. A link breaks in the middle, and
// yet the layer crosses each link once. The city starts first and waits until the province has the complete
// layer.
func TestPass_ThreeGroupsAndABrokenLink(t *testing.T) {
	t.Parallel()
	f := newFabric(t)
	b := newBlob(3, 3*smallSpool+100)
	size := int64(len(b.data))
	var sent atomic.Int64
	f.serve("hq-a", &fake{fetch: func(req *transferv1.FetchRequest, send sendFunc, _ context.Context) error {
		off, end := rangeOf(req)
		for ; off < end; off += 100_000 {
			if n := sent.Add(100_000); n >= size/2 && n < size/2+100_000 {
				return status.Error(codes.Unavailable, "the link broke")
			}
			if err := send(off, b.data[off:min(off+100_000, end)]); err != nil {
				return err
			}
		}
		return nil
	}})
	gd := newSite(f, "hq/gd", "gd-a", upstream("hq-a"), spool(t, smallSpool), later)
	sz := newSite(f, "hq/gd/sz", "sz-a", upstream("gd-a"), spool(t, smallSpool), later)
	done := make(chan error, 1)
	go func() { done <- sz.receive(t.Context(), b) }()
	if err := gd.receive(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	for link, n := range map[string]int64{"hq-gd": gd.received("hq-a"), "gd-sz": sz.received("gd-a")} {
		if n > size+size/20 {
			t.Errorf("link %s carried %d bytes, the layer has %d", link, n, size)
		}
	}
}

// The carrier has told another member to ask again later. It must not follow that member's flight, which waits for it.
func TestPass_MemberWaitsForCarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, b := newFabric(t), newBlob(5, 2*smallSpool)
		f.serve("hq-a", goodFake(b))
		sources := append([]transfer.Source{{Site: "gd-b", Addr: "gd-b"}}, upstream("hq-a")...)
		carrier := newSite(f, "hq/gd", "gd-a", sources, spool(t, smallSpool), later)
		member := newSite(f, "hq/gd", "gd-b", members("gd-a"))
		done := make(chan error, 1)
		go func() { done <- member.fetch(t.Context(), b) }()
		time.Sleep(time.Second) // the member pauses now

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if err := carrier.receive(ctx, b); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
}

// A site without a registry relays a layer that is larger than its spool to one site at a time. The others
// then find the layer there.
func TestRelay_OneAskerAtATime(t *testing.T) {
	t.Parallel()
	f := newFabric(t)
	b := newBlob(4, 2*smallSpool)
	f.serve("hq-a", goodFake(b))
	var gd *site
	var sp *store.Spool
	gd = newSite(f, "hq/gd", "gd-a", upstream("hq-a"), spool(t, smallSpool),
		func(_ *transfer.FetcherConfig, sc *transfer.ServerConfig) {
			sc.Local, sp = nil, sc.Spool
			sc.PassOn = func(ctx context.Context, req *transferv1.FetchRequest) (*transfer.Relay, error) {
				return gd.fetcher.Relay(ctx, req)
			}
		})
	one := newSite(f, "hq/gd/one", "one", upstream("gd-a"), spool(t, smallSpool))
	two := newSite(f, "hq/gd/two", "two", upstream("one", "gd-a"), spool(t, 4*smallSpool))
	p, err := one.fetcher.Pass(t.Context(), b.request(), 0)
	if err != nil {
		t.Fatal(err)
	}
	client, _ := f.dial(t.Context(), "gd-a")
	r := b.request()
	stream, err := client.Fetch(t.Context(), &transferv1.FetchRequest{
		Caller: &transferv1.Caller{Group: "hq/gd/two", Site: "two"}, ReadThrough: true, Digest: r.Digest,
		Size:    r.Size,
		Purpose: &transferv1.Purpose{Repository: r.Repository, Tag: r.Tag, Revision: r.Revision, Root: r.Root},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); !errors.Is(transfer.FromStatus(err), transfer.ErrLater) {
		t.Errorf("a second asker is told %v", err)
	}
	p.Release()
	eventually(t, "the first try has ended", func() bool {
		_, busy := one.fetcher.Lookup(b.digest)
		return !busy
	})
	if err := one.receive(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	two.mustFetch(t, b)
	if n := two.received("gd-a"); n != 0 {
		t.Errorf("%d bytes came over the link again", n)
	}
	if used, _ := sp.Usage(); used != 0 {
		t.Errorf("%d bytes are in the spool of who hands through", used)
	}
}

// A site that got nothing does not keep others from asking. They would tell it to wait, and so it would wait for itself.
func TestRelay_FailureKeepsNoLease(t *testing.T) {
	t.Parallel()
	f := newFabric(t)
	newSite(f, "hq", "hq-a", nil)
	gd, r := newSite(f, "hq/gd", "gd-a", upstream("hq-a")), newBlob(4, 1000).request()
	for _, site := range []string{"one", "two"} {
		_, err := gd.fetcher.Relay(t.Context(), &transferv1.FetchRequest{
			Caller: &transferv1.Caller{Group: "hq/gd/" + site, Site: site}, Digest: r.Digest, Size: r.Size, Purpose: r.Purpose(),
		})
		if !errors.Is(err, transfer.ErrNotFound) {
			t.Errorf("%s is told %v", site, err)
		}
	}
}

// A blob passes through a window if other content in use fills the spool. What an interrupted upload lost is
// sent again from the first byte.
func TestPass_CrowdedSpool(t *testing.T) {
	t.Parallel()
	f := newFabric(t)
	b, other := newBlob(5, 5<<20), newBlob(6, 5<<20)
	f.serve("hq-a", goodFake(b))
	var sp *store.Spool
	gd := newSite(f, "hq/gd", "gd-a", upstream("hq-a"), spool(t, smallSpool),
		func(fc *transfer.FetcherConfig, _ *transfer.ServerConfig) { sp = fc.Spool })
	in, err := sp.Ingest(other.digest, 5<<20)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	for range 2 { // the second time since the registry lost it
		if err := gd.receive(t.Context(), b); err != nil {
			t.Fatal(err)
		}
	}
	if n := gd.received("hq-a"); n != 10<<20 {
		t.Errorf("%d bytes came", n)
	}
}

// Content that does not match its digest fails the passage, and the error names its source.
func TestPass_WrongContent(t *testing.T) {
	t.Parallel()
	f := newFabric(t)
	b, wrong := newBlob(7, 2*smallSpool), newBlob(8, 2*smallSpool)
	f.serve("hq-a", goodFake(blob{wrong.data, b.digest}))
	gd := newSite(f, "hq/gd", "gd-a", upstream("hq-a"), spool(t, smallSpool))
	if err := gd.receive(t.Context(), b); !errors.Is(err, transfer.ErrCorrupt) &&
		!errors.Is(err, store.ErrDigestMismatch) {
		t.Errorf("wrong content: %v", err)
	}
}

// A request for the same blob for another repository waits until the registry has it, and does not transfer
// it again.
func TestPass_OneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFabric(t)
		b := newBlob(9, 64<<10)
		f.serve("hq-a", goodFake(b))
		gd := newSite(f, "hq/gd", "gd-a", upstream("hq-a"), spool(t, smallSpool))
		p, err := gd.fetcher.Pass(t.Context(), b.request(), 0)
		if err != nil {
			t.Fatal(err)
		}
		if n, err := p.Wait(t.Context(), 0); n != 64<<10 || err != nil { // all has come
			t.Fatal(n, err)
		}
		other := make(chan error, 1)
		go func() {
			_, err := gd.fetcher.Pass(t.Context(), b.request(), 0)
			other <- err
		}()
		synctest.Wait()
		if len(other) > 0 {
			t.Errorf("while the first reader is at it: %v", <-other)
		}
		p.Release()
		if err := <-other; !errors.Is(err, transfer.ErrElsewhere) {
			t.Errorf("after the first reader was done: %v", err)
		}
		if n := gd.received("hq-a"); n != 64<<10 {
			t.Errorf("%d bytes came", n)
		}
	})
}
