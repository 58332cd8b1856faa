package local

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestLongSubjects_Unread: after a read error, the store is read again.
func TestLongSubjects_Unread(t *testing.T) {
	t.Parallel()
	open := func() *store.Store {
		s, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
	closed, works := open(), open()
	if err := errors.Join(closed.Close(), works.PutValue(longSubjectKeys+"app/a", []byte{1})); err != nil {
		t.Fatal(err)
	}
	r := &Registry{Logger: slog.New(slog.DiscardHandler)}
	r.Store.Store = closed
	r.NoteSubject("app/b", digests.Of(nil, "sha512:"))
	if r.hasLongSubjects("app/a") {
		t.Error("a closed store returns a value")
	}
	r.Store.Store = works
	if !r.hasLongSubjects("app/a") {
		t.Error("the store is not read again")
	}
}
