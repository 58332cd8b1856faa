package tree

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestMark_FailedWrite: a mark that can't be stored is logged once, and stored with the next change.
func TestMark_FailedWrite(t *testing.T) {
	t.Parallel()
	var logged strings.Builder
	var mark, restarted verifiedMark
	path, log := filepath.Join(t.TempDir(), "raft", markFile), slog.New(slog.NewTextHandler(&logged, nil))
	mark.load(path, markStep, log)
	mark.raise(mark.current, markStep)
	mark.raise(mark.current, markStep+1)
	if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	mark.raise(mark.current, markStep+2)
	if restarted.load(path, markStep, log); restarted.current != mark.current || strings.Count(logged.String(), "WARN") != 1 {
		t.Errorf("stored %+v of %+v, and logged %q", restarted.current, mark.current, logged.String())
	}
}
