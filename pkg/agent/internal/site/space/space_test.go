package space

import (
	"testing"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
)

// A blob in the spool has reserved all room. One of its pieces arrives after each measurement of the disk.
func TestCheck_BytesThatArriveMeanwhile(t *testing.T) {
	const room, total = 4 * store.PieceSize, 100 * store.PieceSize
	cfg := &config.Config{DataDir: t.TempDir()}
	cfg.Registry.Type, cfg.Registry.Data = "embedded", cfg.DataDir
	s, err := store.Open(store.Config{Dir: cfg.DataDir, SpoolBytes: total})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	data, digest := storetest.Content(1, room)
	in, err := s.Spool().Ingest(digest, room)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()

	d := &Disk{Config: cfg, Spool: s.Spool(), Env: &env.Env{DiskSpace: func(string) (int64, int64, bool) {
		arrived := in.Status().Received
		if _, err := in.WriteAt(data[arrived:arrived+store.PieceSize], arrived); err != nil {
			t.Error(err)
		}
		return notice.Reserve(total) + room - arrived, total, true
	}}}
	if d.Check(store.PieceSize) == nil {
		t.Fatal("the registry gets the space that the spool has reserved")
	}
}
