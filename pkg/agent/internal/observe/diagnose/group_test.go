package diagnose

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

func TestJudgeClock(t *testing.T) {
	for _, c := range []struct {
		least, most time.Duration
		want        string
	}{
		{-time.Millisecond, time.Millisecond, CheckOK},
		{-causes.MaxClockDifference, -causes.MaxClockDifference, CheckOK},
		// A slow response does not prove that a clock is wrong.
		{-10 * time.Second, time.Second, CheckOK},
		{-time.Second, 10 * time.Second, CheckOK},
		{-10 * time.Second, -causes.MaxClockDifference - 1, CheckFail},
		{causes.MaxClockDifference + 1, time.Minute, CheckFail},
	} {
		if got := evaluateClock("clock", c.least, c.most); got.State != c.want || (got.Fix == "") != (c.want == CheckOK) {
			t.Errorf("%s to %s: %+v, want %s", c.least, c.most, got, c.want)
		}
	}
}
