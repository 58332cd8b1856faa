package files_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/files"
)

func TestReadFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "disk.img")
	if _, err := files.ReadFile(file); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := os.WriteFile(file, make([]byte, files.MaxBytes), 0o600); err != nil {
		t.Fatal(err)
	}
	if data, err := files.ReadFile(file); err != nil || len(data) != files.MaxBytes {
		t.Errorf("the largest file: %d bytes, %v", len(data), err)
	}
	if err := os.Truncate(file, 8<<30); err != nil {
		t.Fatal(err)
	}
	if _, err := files.ReadFile(file); err == nil || !strings.Contains(err.Error(), "disk.img is larger than 1 MiB") {
		t.Errorf("a disk image: %v", err)
	}
}
