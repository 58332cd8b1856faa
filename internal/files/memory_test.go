package files_test

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
)

// TestReadFileUpTo_Memory: a text is in memory only once, and a file that is too large is not read.
func TestReadFileUpTo_Memory(t *testing.T) {
	const size, slack = 8 << 20, 1 << 20
	name := filepath.Join(t.TempDir(), "large")
	if err := os.WriteFile(name, bytes.Repeat([]byte("a"), size), 0o600); err != nil {
		t.Fatal(err)
	}
	for limit, want := range map[int]int{size: size, size / 2: 0} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		data, err := files.ReadFileUpTo(name, limit)
		text, _ := textfile.Decode(data)
		runtime.ReadMemStats(&after)
		if used := int(after.TotalAlloc - before.TotalAlloc); len(text) != want || used > want+slack {
			t.Errorf("limit %d: read %d bytes with %d bytes of memory: %v", limit, len(text), used, err)
		}
	}
}
