package reconcile_test

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/reconcile"
)

func TestOrder(t *testing.T) {
	for name, c := range map[string]struct {
		order  reconcile.Order
		waits  bool
		atMost time.Duration
	}{
		"the oldest":              {reconcile.Order{}, false, 0},
		"in a backlog":            {reconcile.Order{Behind: true, Pending: time.Hour}, true, 0},
		"urgent":                  {reconcile.Order{Behind: true, Urgent: true}, false, 0},
		"a push behind a backlog": {reconcile.Order{Behind: true, Fresh: true}, false, 0},
		"a push behind a push":    {reconcile.Order{Behind: true, Fresh: true, OldestFresh: true, Pending: time.Second}, true, 9 * time.Second},
		"for too long":            {reconcile.Order{Behind: true, Fresh: true, OldestFresh: true, Pending: time.Minute}, false, 0},
	} {
		if waits, atMost := c.order.Waits(); waits != c.waits || atMost != c.atMost {
			t.Errorf("%s: it waits: %v, for %v", name, waits, atMost)
		}
	}
}

func TestSuccessor(t *testing.T) {
	for s, want := range map[reconcile.Successor]bool{
		{}: false, {Outranks: true}: true, {NoNewImage: true}: true, {Ahead: true, StillNeeded: true}: true,
		{SameImage: true, Outranks: true}: false, {SameImage: true, Ahead: true}: true,
		{SameImage: true, Ahead: true, StillNeeded: true}: false,
		{Sooner: true}: true, {SameImage: true, Sooner: true}: false,
	} {
		if s.Interrupts() != want {
			t.Errorf("%+v interrupts: %v", s, !want)
		}
	}
}
