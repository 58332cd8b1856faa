package agent

import (
	"errors"
	"testing"
)

// TestElected: each root reports its election once.
func TestElected(t *testing.T) { inWorld(t, testElected) }

func testElected(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	eventually(t, "the election is reported", func() error {
		list, _, _ := hq.Events.Since(0)
		for _, ev := range list {
			if ev.GetReason() == "Elected" && ev.GetType() == "Normal" {
				if want := "s0 is the root of hq, in term "; len(ev.GetMessage()) <= len(want) ||
					ev.GetMessage()[:len(want)] != want || ev.GetCount() != 1 {
					t.Errorf("%v", ev)
				}
				return nil
			}
		}
		return errors.New("no election was reported")
	})
}
