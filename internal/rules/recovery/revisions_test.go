package recovery

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const first, second = 1 << 32, 2 << 32

func TestInOwnRange(t *testing.T) {
	waiting := catalogv1.Recovery_PHASE_WAITING
	for _, c := range []struct {
		name           string
		revision, want uint64
		state          *catalogv1.Recovery
	}{
		{"never restored", 100, 100, nil},
		{"the first restore", 100, first + 100, &catalogv1.Recovery{Phase: waiting}},
		{"its end", first + 105, first + 105, &catalogv1.Recovery{Succession: 1}},
		{"a group has followed another restore", first + 100, second + 100, &catalogv1.Recovery{Phase: waiting, Succession: 1}},
		{"never back", second + 7, second + 7, &catalogv1.Recovery{Succession: 1}},
	} {
		if got := InOwnRange(c.revision, c.state); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}

func TestLag(t *testing.T) {
	for _, c := range []struct{ revision, head, want uint64 }{
		{90, 100, 10},
		{100, 100, 0},
		{101, 100, 0},
		{90, first + 105, 15},
		{120, first + 105, 1}, // The site has lost changes.
	} {
		if got := Lag(c.revision, c.head); got != c.want {
			t.Errorf("Lag(%d, %d) = %d, want %d", c.revision, c.head, got, c.want)
		}
	}
}

// restoredAt100 is a catalog that has had five changes since its restore.
type restoredAt100 struct{}

func (restoredAt100) Position() *catalogv1.Position {
	return &catalogv1.Position{Revision: first + 105}
}

func (restoredAt100) Ancestors() []*catalogv1.Ancestor {
	return []*catalogv1.Ancestor{{Position: &catalogv1.Position{Revision: 100}}}
}

func TestRevisionBefore(t *testing.T) {
	for n, want := range map[uint64]uint64{2: first + 103, 5: 100, 20: 85, 200: 0} {
		if got := RevisionBefore(restoredAt100{}, n); got != want {
			t.Errorf("%d changes ago: got %d, want %d", n, got, want)
		}
	}
}
