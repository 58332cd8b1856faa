package agent

import (
	"testing"
	"time"
)

// TestMarker_MissedRestoreMovesNoTagBack: an older image from a backup is not published, but one that a person tags is.
func TestMarker_MissedRestoreMovesNoTagBack(t *testing.T) {
	inWorld(t, testMarkerMissedRestoreMovesNoTagBack)
}

func testMarkerMissedRestoreMovesNoTagBack(t *testing.T) {
	h := startHarborPair(t)
	old := h.push(h.a, "shop/web:live")
	h.push(h.b, "shop/api:live")
	restore := h.a.faulty.Backup()
	web, api := h.push(h.a, "shop/web:live"), h.push(h.b, "shop/api:live")
	h.restoreUnnoticed(restore)
	h.waitBothServe("shop/web:live", web)
	h.waitBothServe("shop/api:live", api)
	h.awaitStatus(time.Minute, nil)
	if h.a.agent.history.LastLoss().Losses != 0 {
		t.Fatal("the marker has shown the restore, so the test proves nothing")
	}

	h.a.faulty.SetTag("shop/web", "live", old) // Harbor's API sends no webhook
	time.Sleep(10 * time.Minute)
	h.waitBothServe("shop/web:live", old)
}
