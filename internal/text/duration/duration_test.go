package duration

import (
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]time.Duration{"0": 0, "90s": 90 * time.Second, "1d": 24 * time.Hour, "1d12h": 36 * time.Hour, "-1h": -time.Hour} {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "1", "d", "1.5d", "-1d", "1d-1h", "1d1", "36501d", "99999999999999999999d", "36500d2000000h"} {
		if got, err := Parse(text); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"1d", "1d12h", "0d.5h", "36500d", "-5m", "1d1d"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Parse(text)
		if want, goErr := time.ParseDuration(InHours(text)); got != want || (err == nil) != (goErr == nil) {
			t.Errorf("%q is %v, %v, but in hours it is %v, %v", text, got, err, want, goErr)
		}
	})
}
