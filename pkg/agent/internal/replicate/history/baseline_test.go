package history

import (
	"encoding/json"
	"testing"
)

func TestBaselineEntry_Stored(t *testing.T) {
	if b, err := json.Marshal(BaselineEntry{Losses: 2, Pending: true}); err != nil || string(b) != `{"losses":2,"pending":true}` {
		t.Errorf("%s, %v: later versions read it", b, err)
	}
}
