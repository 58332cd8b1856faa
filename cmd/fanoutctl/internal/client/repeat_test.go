package client

import (
	"testing"

	"github.com/fanout-io/fanout/internal/names/rolloutid"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestWithRolloutID: the web page repeats a start with its own ID, so the client must not replace that.
func TestWithRolloutID(t *testing.T) {
	idOf := func(req *adminv1.StartRolloutRequest) string {
		return withRolloutID(req).(*adminv1.StartRolloutRequest).GetRolloutId()
	}

	if id := idOf(&adminv1.StartRolloutRequest{RolloutId: "abcdefghij"}); id != "abcdefghij" {
		t.Errorf("the caller's ID became %q", id)
	}
	if id := idOf(&adminv1.StartRolloutRequest{}); !rolloutid.Valid(id) {
		t.Errorf("a request without an ID got %q", id)
	}
}
