package refs

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// A ref waits behind the one that needs the least space, until that one is pushed again with a larger image.
func TestTable_ShortageGrows(t *testing.T) {
	t.Parallel()
	f, key := newFixture(t), queue.KeyOf(v2)
	f.Want(v1, 1)
	refuse := func(bytes int64) { f.NoteShortage("", ShortageError{Ref: v1, Bytes: bytes, Err: registry.ErrDiskFull}) }
	refuse(10)
	f.must(f.queue.Take(t.Context(), key))
	f.queue.Finish(key, queue.Result{Wait: queue.Space})
	refuse(10)
	if _, blocked := f.ShortageFor("app", v2, 50); !blocked || !f.queue.WaitsFor(key, queue.Space) {
		t.Error("a ref that needs more space does not wait")
	}
	refuse(2000)
	if _, blocked := f.ShortageFor("app", v2, 50); blocked || f.queue.WaitsFor(key, queue.Space) {
		t.Error("a ref that needs less space still waits")
	}
}
