package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/pkg/view"
)

func TestSafekeeping(t *testing.T) { inWorld(t, testSafekeeping) }

func testSafekeeping(t *testing.T) {
	all := start(t, withKeys(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"})...)
	hq := all["hq-a"]
	hq.becomeRoot()
	key := filepath.Join(filepath.Dir(hq.agent.Config.Trust.Root), "root.key")
	must(t, os.WriteFile(key, nil, 0o600))
	hq.requireProblem("backup-missing", view.SeverityAdvice)
	hq.requireProblem("root-key-online", view.SeverityAdvice)

	must(t, os.Remove(key))
	must(t, backup.RecordSuccess(all["hq-b"].agent.Config.DataDir)) // one member is enough
	time.Sleep(15 * time.Second)
	if advice := hq.status("").Advice; len(advice) > 0 {
		t.Errorf("the advice is %+v", advice)
	}
	if at, _ := all["hq-b"].metric("fanout_backup_timestamp_seconds"); at == 0 {
		t.Error("the metric has no backup")
	}
}
