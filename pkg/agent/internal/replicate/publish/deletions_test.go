package publish

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestGraceLeft: a deletion was recorded by a clock that was hours ahead. It does not wait until that time.
func TestGraceLeft(t *testing.T) {
	for passed, want := range map[time.Duration]time.Duration{
		0: catalog.DeletionGrace, time.Second: catalog.DeletionGrace - time.Second, time.Hour: 0, -8 * time.Hour: 0,
	} {
		if got := graceLeft(passed); got != want {
			t.Errorf("%v after it was noted: %v, want %v", passed, got, want)
		}
	}
}
