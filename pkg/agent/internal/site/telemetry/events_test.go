package telemetry

import (
	"fmt"
	"testing"
)

// TestEvents_Numbers: the numbers continue when events are merged or dropped. After a restart, the run has
// another ID.
func TestEvents_Numbers(t *testing.T) {
	e, other := NewEvents(nil, "gd-a", nil), NewEvents(nil, "gd-a", nil)
	e.Normal("Delivered", "app:1", "again")
	for i := range maxEvents + 10 {
		e.Normal("Delivered", "app:1", fmt.Sprint(i))
		if i%2 == 0 {
			e.Normal("Delivered", "app:1", fmt.Sprint(i))
		}
	}
	other.Normal("Delivered", "app:1", "")
	list, _, _ := e.Since(0)
	again, _, _ := other.Since(0)
	for i, ev := range list {
		if ev.GetRun() == "" || ev.GetRun() == again[0].GetRun() || i > 0 && ev.GetNumber() <= list[i-1].GetNumber() {
			t.Fatalf("%d: %v after %v", i, ev, list[max(0, i-1)])
		}
	}
	if last := list[len(list)-1].GetNumber(); last != 1+(maxEvents+10)*3/2 {
		t.Errorf("the last has the number %d", last)
	}
}
