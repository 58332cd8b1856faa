package queue

import (
	"context"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// KeyOf returns the key of a ref.
func KeyOf(ref catalog.Ref) Key { return Key{Repository: ref.Repository, Tag: ref.Tag} }

// Ref returns the ref of a key.
func (k Key) Ref() catalog.Ref { return catalog.Ref{Repository: k.Repository, Tag: k.Tag} }

// Reserve keeps the workers from processing a ref until release is called. If a worker is processing the ref,
// Reserve first waits for the end of that attempt. After an error, the caller must not call release.
func (q *Queue) Reserve(ctx context.Context, ref catalog.Ref) (release func(), err error) {
	release = func() { q.Finish(KeyOf(ref), Result{}) }
	return release, q.Take(ctx, KeyOf(ref))
}
