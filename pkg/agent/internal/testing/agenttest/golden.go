package agenttest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Golden compares an answer of why, as WhyText returns it, with testdata/why/NAME.txt. With rewrite it writes that file,
// for a person to review.
func Golden(t *testing.T, rewrite bool, name, got string) {
	t.Helper()
	if strings.Contains(strings.ToLower(got), "unknown error") {
		t.Errorf("%s: it calls an error unknown:\n%s", name, got)
	}
	for _, word := range []string{"rpc error", "desc = ", "context deadline", "context canceled", "transport:", "tls:", "x509", "EOF", "dial tcp", "i/o timeout"} {
		if strings.Contains(got, word) {
			t.Errorf("%s: %q is a library's word, and not an operator's:\n%s", name, word, got)
		}
	}
	file := filepath.Join("testdata", "why", name+".txt")
	if rewrite {
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), got); d != "" {
		t.Errorf("%s: -want +got (to accept it: go test %s -run '^%s$' -args -rewrite):\n%s", name, testedPackage(t), t.Name(), d)
	}
}

// testedPackage returns the path of the package under test, as the go command takes it in the root of the module.
func testedPackage(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	return "." + filepath.ToSlash(dir[max(0, strings.LastIndex(dir, "/pkg/")):])
}

// changing are the parts of an answer that differ from run to run.
var changing = []struct {
	what *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`sha256:[0-9a-f]{12,}`), "sha256:…"},
	{regexp.MustCompile(`127(\.\d+){3}:\d+`), "ADDRESS"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\dZ`), "TIME"},
	{regexp.MustCompile(`next try at \d\d:\d\d:\d\d UTC`), "next try at TIME"},
	{regexp.MustCompile(`tried (once|\d+ times)`), "tried N times"},
	{regexp.MustCompile(`, (again in [0-9hms.]+|and again now\.?)`), ", again soon"},
	{regexp.MustCompile(`/v2/(\S+)/blobs/uploads/[^\s":]+`), "/v2/$1/blobs/uploads/…"},
	{regexp.MustCompile(`/(tmp|dev/shm)/[^\s,]+`), "PATH"},
	{regexp.MustCompile(`\b\d+(\.\d+)? (B|KiB|MiB|GiB)\b`), "N $2"},
	{regexp.MustCompile(`adding N \S+ `), "adding N B "},
	{regexp.MustCompile(`\b\d{4,} bytes`), "N bytes"},
	{regexp.MustCompile(`127(\.\d+){3}:\d+->`), ""},
}

// WhyText returns an answer of why as text for a reviewer, without what differs from run to run.
func WhyText(w *adminv1.WhyResponse) string {
	causes := func(cause, exact string) string {
		if exact != "" {
			return cause + ", exactly " + exact
		}
		return cause
	}
	var b strings.Builder
	fmt.Fprintf(&b, "answer: %s\ncause: %s\nmend: %s\n", w.GetAnswer(), causes(w.GetCause(), w.GetExactCause()), w.GetMend())
	for _, h := range w.GetHops() {
		level := "level"
		if h.GetRevision() < h.GetWant() {
			level = "behind"
		}
		fmt.Fprintf(&b, "hop: %s %s %s, %s, live %v\n", h.GetGroup(), h.GetSite(), h.GetState(), level, h.GetLive())
		if t := h.GetTrouble(); t != nil {
			fmt.Fprintf(&b, "  trouble: %s: %s\n", causes(t.GetCause(), t.GetExactCause()), t.GetSummary())
			if t.GetStatus() != 0 || t.GetCode() != "" || t.GetMessage() != "" {
				fmt.Fprintf(&b, "  registry: %d %s %s\n", t.GetStatus(), t.GetCode(), t.GetMessage())
			}
		}
		if r := h.GetReason(); r != "" && h.GetTrouble().GetSummary() != r {
			fmt.Fprintf(&b, "  reason: %s\n", r)
		}
	}
	for _, n := range w.GetNotes() {
		fmt.Fprintf(&b, "note: %s\n", n)
	}
	text := b.String()
	for _, c := range changing {
		text = c.what.ReplaceAllString(text, c.with)
	}
	return text
}
