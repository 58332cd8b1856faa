package refs

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

func TestReceipts(t *testing.T) {
	r := newFixture(t)
	ref := catalog.Ref{Repository: "team/app", Tag: "1"}
	r.AddReceived(ref, "sha256:old", map[string]int64{"gd-a": 1000}, 7)
	r.AddReceived(ref, "sha256:a", map[string]int64{"hq-a": 10}, 100) // bytes of the old digest do not count
	r.AddReceived(ref, "sha256:a", map[string]int64{"hq-b": 20, "hq-c": 0}, 200)
	if got := r.takeReceipt(ref, "sha256:b"); got != nil {
		t.Errorf("of another digest: %+v", got)
	}
	want := &store.Receipt{Digest: "sha256:a", Bytes: 30, Saved: 300, Sources: []string{"hq-b", "hq-a"}}
	if d := cmp.Diff(want, r.takeReceipt(ref, "sha256:a"), cmpopts.IgnoreFields(store.Receipt{}, "At")); d != "" {
		t.Error(d)
	}
	if got := r.takeReceipt(ref, "sha256:a"); got != nil {
		t.Errorf("again: %+v", got)
	}
}

func TestLaterReceipt(t *testing.T) {
	big, small := &store.Receipt{Digest: "a", Bytes: 9}, &store.Receipt{Digest: "a", Bytes: 1}
	here := &store.Receipt{Digest: "a"} // it had all the content
	delta := &store.Receipt{Digest: "a", Bytes: 2, Saved: 90}
	for name, tt := range map[string]struct{ old, later, want *store.Receipt }{
		"nothing came now":       {big, nil, big},
		"a signature came":       {big, small, big},
		"after a small delta":    {delta, big, delta},
		"it came once more":      {small, big, big},
		"only the record is new": {here, &store.Receipt{Digest: "a"}, here},
		"the first":              {nil, small, small},
		"of another content":     {&store.Receipt{Digest: "b", Bytes: 99}, small, small},
		"adopted after another":  {&store.Receipt{Digest: "b", Bytes: 99}, nil, nil},
	} {
		if got := receiptToKeep(tt.old, tt.later, "a"); got != tt.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
