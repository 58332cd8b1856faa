package phrase

import (
	"os/exec"
	"testing"
)

// TestQuote lets a shell read the words.
func TestQuote(t *testing.T) {
	t.Parallel()
	for word, want := range map[string]string{
		"/etc/fanout/fanoutd.yaml": "/etc/fanout/fanoutd.yaml", "/srv/my site/x": "'/srv/my site/x'",
		"robot$fanout": "'robot$fanout'", "it's": `'it'\''s'`, "~": "'~'", "": "''", "a\nb": "'a\nb'",
	} {
		got := ShellQuote(word)
		if got != want {
			t.Errorf("%q: %s, want %s", word, got, want)
		}
		if out, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+got).Output(); err != nil || string(out) != word {
			t.Errorf("%q: the shell reads %q, %v", word, out, err)
		}
	}
}
