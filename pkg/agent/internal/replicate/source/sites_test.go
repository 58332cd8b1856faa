package source

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// TestTransfers: a delta stands for the layer that waits for it, but not for one that travels or is queued itself.
func TestTransfers(t *testing.T) {
	flights := []transfer.Progress{{Digest: "waits"}, {Digest: "travels", Rate: 1}, {Digest: "queued", Queued: true}, {Digest: "plain"}}
	for _, target := range []string{"waits", "travels", "queued"} {
		flights = append(flights, transfer.Progress{Digest: "delta", Request: transfer.Request{Delta: transfer.Delta{Target: target}}})
	}
	var got []string
	for _, f := range Transfers(flights) {
		got = append(got, f.Digest)
	}
	if want := []string{"travels", "queued", "plain", "delta", "delta", "delta"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
