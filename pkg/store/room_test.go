package store_test

import (
	"errors"
	"testing"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
)

// A blob has reserved the whole disk. One of its pieces arrives after each measurement of the disk.
func TestRoom_BytesThatArriveMeanwhile(t *testing.T) {
	t.Parallel()
	const disk = 4 * piece
	arrived, afterMeasuring := 0, func() {}
	s := open(t, store.Config{Dir: t.TempDir(), SpoolBytes: 10 * disk, LeastSpoolBytes: 1, Room: func() int64 {
		defer afterMeasuring()
		return disk - int64(arrived)*piece
	}})
	data, _ := storetest.Content(1, disk)
	in := ingest(t, s, data)
	afterMeasuring = func() {
		writePieces(t, in, data, arrived)
		arrived++
	}

	_, other := storetest.Content(2, piece)
	if _, err := s.Spool().Ingest(other, piece); !errors.Is(err, store.ErrSpoolFull) {
		t.Fatalf("a blob beyond the size of the disk: %v", err)
	}
}
