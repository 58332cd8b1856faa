package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
)

func TestJudgeBackup(t *testing.T) {
	never, once := t.TempDir(), t.TempDir()
	if err := backup.RecordSuccess(once); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		dir           string
		due           bool
		age           time.Duration
		state, detail string
	}{
		{never, false, 0, CheckOK, "none"},
		{never, true, 0, CheckWarn, "none"},
		{once, true, 90 * time.Minute, CheckOK, "less than 2 hours"},
		{once, false, 8 * 24 * time.Hour, CheckWarn, "8 days"},
	} {
		if c := evaluateBackup(tt.dir, tt.due, backup.LastTime(once).Add(tt.age)); c.State != tt.state || !strings.Contains(c.Detail, tt.detail) {
			t.Errorf("%+v: got %+v", tt, c)
		}
	}
}
