package space

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	piece  = store.PieceSize
	push   = transferv1.Priority_PRIORITY_PUSH
	urgent = transferv1.Priority_PRIORITY_URGENT
)

// emptyRegistry has nothing that could be freed.
type emptyRegistry struct{}

func (emptyRegistry) Reclaim(context.Context, registry.ReclaimOptions) error { return nil }
func (emptyRegistry) Expendable() (map[catalog.Ref]bool, error)              { return nil, nil }
func (emptyRegistry) ReleaseExpendable(context.Context, bool) error          { return nil }

func (emptyRegistry) Reclaimable(
	context.Context, registry.ReclaimOptions, func(repo, tag string) bool,
) (registry.Reclaimable, error) {
	return registry.Reclaimable{}, nil
}

// smallDisk has room for some pieces beside its reserve. Only the blobs in its spool take space.
type smallDisk struct {
	*Disk
	t        *testing.T
	store    *store.Store
	pieces   int64
	unneeded map[string]bool
}

func newSmallDisk(t *testing.T, pieces int64) *smallDisk {
	const total = 40 * piece
	cfg := &config.Config{DataDir: t.TempDir()}
	cfg.Registry.Type = "embedded"
	cfg.Registry.Data = cfg.DataDir

	d := &smallDisk{t: t, pieces: pieces, unneeded: map[string]bool{}}
	measure := func(string) (free, _ int64, ok bool) {
		free = notice.Reserve(total) + d.pieces*piece
		for _, b := range d.Spool.List() {
			free -= b.Received
		}
		return free, total, true
	}
	d.Disk = &Disk{
		Config:   cfg,
		Env:      &env.Env{DiskSpace: measure},
		Logger:   slog.New(slog.DiscardHandler),
		Started:  time.Now(),
		Registry: emptyRegistry{},
		Holds:    emptyRegistry{},
		Lacks:    func(_, digest string) bool { return !d.unneeded[digest] },
		LowSpace: wait.NewNotifier(),
	}

	d.openStore()
	t.Cleanup(func() { _ = d.store.Close() })
	return d
}

func (d *smallDisk) openStore() {
	s, err := store.Open(store.Config{Dir: d.Config.DataDir, NoSync: true, Claimed: d.IsClaimedToMove, Admit: d.AdmitToSpool})
	if err != nil {
		d.t.Fatal(err)
	}
	d.store = s
	d.Spool = s.Spool()
}

// layer is a blob, and the priority of its image.
type layer struct {
	content  []byte
	digest   string
	priority transferv1.Priority
}

func newLayer(seed uint64, pieces int64, priority transferv1.Priority) layer {
	content, digest := storetest.Content(seed, pieces*piece)
	return layer{content: content, digest: digest, priority: priority}
}

// attempt claims the space of a layer, writes its first pieces, and ends.
func (d *smallDisk) attempt(l layer, pieces int) error {
	size := int64(len(l.content))
	release, err := d.Claim(d.t.Context(), &Claim{
		Missing:   map[string]int64{l.digest: size},
		Handovers: map[string]bool{l.digest: true},
		Rank:      func() transfer.Rank { return transfer.Rank{Priority: l.priority, Left: size} },
	})
	if err != nil {
		return err
	}
	defer release()

	in, err := d.Spool.Ingest(l.digest, size)
	if err != nil {
		return err
	}
	defer in.Close()
	_, err = in.WriteAt(l.content[:pieces*piece], 0)
	return err
}

func (d *smallDisk) requireFits(l layer, pieces int) {
	d.t.Helper()
	if err := d.attempt(l, pieces); err != nil {
		d.t.Fatal(err)
	}
}

func (d *smallDisk) requireNoRoom(l layer) {
	d.t.Helper()
	if err := d.attempt(l, 0); !errors.As(err, new(*causes.NoRoomError)) {
		d.t.Fatalf("the attempt has ended with %v", err)
	}
}

func (d *smallDisk) has(l layer) bool {
	_, err := d.Spool.Stat(l.digest)
	return err == nil
}

func TestUnfinished_StaysForItsNextAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 14)
		first := newLayer(1, 12, push)
		d.requireFits(first, 11)

		// A smaller image of the same priority can't take the space, and the first one needs only its last piece.
		d.requireNoRoom(newLayer(2, 5, push))
		d.requireFits(first, 12)
	})
}

func TestUnfinished_GivesWay(t *testing.T) {
	for name, prepareRival := range map[string]func(*smallDisk, layer) layer{
		"to a higher priority": func(*smallDisk, layer) layer { return newLayer(2, 12, urgent) },
		"if it is not needed": func(d *smallDisk, first layer) layer {
			d.unneeded[first.digest] = true
			return newLayer(2, 12, push)
		},
		"if it is stuck": func(*smallDisk, layer) layer {
			time.Sleep(abandonedAfter + time.Minute)
			return newLayer(2, 12, push)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newSmallDisk(t, 14)
				first := newLayer(1, 12, push)
				d.requireFits(first, 6)
				d.requireFits(prepareRival(d, first), 12)
			})
		})
	}
}

func TestUnfinished_TwoDoNotBlockEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 20)
		first, second := newLayer(1, 12, push), newLayer(2, 12, push)
		d.requireFits(first, 6)
		d.requireFits(second, 6)

		d.pieces -= 3
		d.requireNoRoom(first)
		d.requireFits(second, 12)
	})
}

func TestUnfinished_UnneededGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 20)
		needed, unneeded := newLayer(1, 8, push), newLayer(2, 10, push)
		d.requireFits(needed, 5)
		d.requireFits(unneeded, 8)
		d.unneeded[unneeded.digest] = true

		d.requireFits(newLayer(3, 11, urgent), 1)
		if !d.has(needed) || d.has(unneeded) {
			t.Error("the wrong layer was removed")
		}
	})
}

func TestRemoveAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 20)
		needed, unneeded := newLayer(1, 4, push), newLayer(2, 4, push)
		d.requireFits(needed, 2)
		d.requireFits(unneeded, 2)
		d.unneeded[unneeded.digest] = true

		d.removeAbandoned()
		if !d.has(unneeded) {
			t.Error("a layer was removed although its image may return")
		}

		time.Sleep(abandonedAfter + time.Minute)
		d.removeAbandoned()
		if !d.has(needed) || d.has(unneeded) || len(d.lastClaims) != 1 {
			t.Errorf("the spool has %v, and %d claims are known", d.Spool.List(), len(d.lastClaims))
		}

		// Another program fills the disk.
		d.pieces = -1
		d.removeAbandoned()
		if d.has(needed) {
			t.Error("a layer stays in the reserve")
		}
	})
}

// A delta or a layer for a pull on demand has no claim. It must outlast a restart and a long outage.
func TestRemoveAbandoned_SparesOrdinaryBlobAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 20)
		l := newLayer(1, 4, push)
		in, err := d.Spool.Ingest(l.digest, 4*piece)
		if err != nil {
			t.Fatal(err)
		}
		_, err = in.WriteAt(l.content[:2*piece], 0)
		if err := errors.Join(err, in.Close(), d.store.Close()); err != nil {
			t.Fatal(err)
		}

		d.openStore()
		time.Sleep(abandonedAfter + time.Minute)
		d.removeAbandoned()

		status, err := d.Spool.Stat(l.digest)
		used, _ := d.Spool.Usage()
		if err != nil || status.Exempt || status.Received != 2*piece || used != 4*piece {
			t.Errorf("the blob has the status %+v, and %d bytes of the spool are used: %v", status, used, err)
		}
	})
}

func TestUnfinished_GivesWayToItsImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSmallDisk(t, 14)
		l := newLayer(1, 12, push)
		d.requireFits(l, 6)

		release, err := d.Claim(t.Context(), &Claim{Missing: map[string]int64{l.digest: 12 * piece}})
		if err != nil {
			t.Fatal(err)
		}
		release()
	})
}
