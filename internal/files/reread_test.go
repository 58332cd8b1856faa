package files_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/files"
)

// TestValue: a changed file is read again, and a missing or invalid one changes nothing.
func TestValue(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	write := func(file, text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(a, "1")
	join := func(contents [][]byte) (string, error) {
		if string(contents[0]) == "invalid" {
			return "", errors.New("invalid")
		}
		return string(contents[0]) + string(contents[1]), nil
	}
	if _, err := files.NewReloaded(slog.New(slog.DiscardHandler), join, a, b); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without one of the files: %v", err)
	}
	write(b, "2")
	synctest.Test(t, func(t *testing.T) {
		v, err := files.NewReloaded(slog.New(slog.DiscardHandler), join, a, b)
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range []struct{ text, want string }{
			{"1", "12"}, {"3", "32"}, {"invalid", "32"}, {"4", "42"}, {"", "2"},
		} {
			write(a, step.text)
			time.Sleep(files.ReloadInterval) // of the bubble's clock
			if got := v.Get(); got != step.want {
				t.Errorf("after %q: %q, want %q", step.text, got, step.want)
			}
		}
		if err := os.Remove(a); err != nil {
			t.Fatal(err)
		}
		time.Sleep(files.ReloadInterval)
		if got := v.Get(); got != "2" {
			t.Errorf("without the file: %q", got)
		}
		write(a, "5")
		time.Sleep(files.ReloadInterval)
		if got := v.Get(); got != "52" {
			t.Errorf("with the file again: %q", got)
		}
	})
}
