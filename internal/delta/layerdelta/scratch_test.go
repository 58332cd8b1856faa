package layerdelta

import (
	"errors"
	"io"
	"os"
	"testing"
)

func TestScratch(t *testing.T) {
	full := false
	s := &Scratch{Dir: t.TempDir(), Limit: 10, Full: func() bool { return full }}
	write := func(content string, want error) File {
		t.Helper()
		f, err := s.File()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(f, content); !errors.Is(err, want) {
			t.Fatalf("writing %q: got %v, want %v", content, err, want)
		}
		return f
	}
	first := write("123456", nil)
	write("12345", ErrNoScratch).Close() // the files share the limit
	write("1234", nil).Close()
	if got, err := io.ReadAll(newFileReader(first)); err != nil || string(got) != "123456" {
		t.Errorf("read %q: %v", got, err)
	}
	first.Close()
	write("1234567890", nil).Close()
	full = true
	write("1", ErrNoScratch).Close()
	if left, err := os.ReadDir(s.Dir); err != nil || len(left) > 0 {
		t.Errorf("files are left: %v, %v", left, err)
	}
}
