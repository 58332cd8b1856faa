package local

import (
	"io"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/fanout-io/fanout/internal/registry"
)

func TestFileRange_BadSectorMayBeDamage(t *testing.T) {
	start := strings.NewReader("start")
	content, err := io.ReadAll(&fileRange{ctx: t.Context(), content: io.MultiReader(start, iotest.ErrReader(syscall.EIO))})
	if string(content) != "start" || !registry.MayBeDamage(err) {
		t.Errorf("read %q: %v", content, err)
	}

	if _, err := io.ReadAll(&fileRange{ctx: t.Context(), content: strings.NewReader("whole")}); err != nil {
		t.Errorf("an intact file: %v", err)
	}
}
