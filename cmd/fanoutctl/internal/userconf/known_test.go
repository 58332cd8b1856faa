package userconf

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestKnown: an address of one site is that of this site, and behind another one any member of a group may answer.
func TestKnown(t *testing.T) {
	k := KnownIn(filepath.Join(t.TempDir(), "new", "config.yaml"))
	const own, balanced = "hq-a.example.com:7400", "hq.example.com:7400"
	for _, tt := range []struct {
		addr, group, site string
		refused           string
	}{
		{own, "hq", "hq-a", ""},
		{balanced, "hq", "hq-a", ""},
		{balanced, "hq", "hq-b", ""},
		{own, "hq", "hq-a", ""},
		{own, "hq", "hq-b", "is hq-b, and the one before was hq-a"},
		{own, "hq/gd", "gd-a", "is of group hq/gd, and the one before was of hq"},
		{balanced, "hq/gd", "gd-a", "is of group hq/gd, and the one before was of hq"},
	} {
		err := k.Check(tt.addr, tt.group, tt.site)
		if other := new(OtherAgentError); errors.As(err, &other) != (tt.refused != "") ||
			err != nil && !strings.Contains(err.Error(), tt.refused) {
			t.Errorf("%s, %s: %v", tt.addr, tt.site, err)
		}
		if err == nil && !k.IsComplete(tt.addr) {
			k.Learn(tt.addr, tt.group, tt.site, tt.site+".Example.com.:7400")
		}
	}
	if b, err := os.ReadFile(k.Path); err != nil || strings.Count(string(b), "\n") != 4 {
		t.Errorf("%q, %v", b, err)
	}
	if err := (Known{}).Check("a:1", "hq", "hq-a"); err != nil {
		t.Error(err)
	}
}

// TestKnown_Earlier: the file of an earlier version has only groups. It stays valid, and that version reads what is
// added.
func TestKnown_Earlier(t *testing.T) {
	k := KnownIn(filepath.Join(t.TempDir(), "config.yaml"))
	if err := os.WriteFile(k.Path, []byte("10.0.0.1:7400 hq\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := k.Check("10.0.0.1:7400", "hq", "hq-b"); err != nil || k.IsComplete("10.0.0.1:7400") {
		t.Errorf("an address with a group: %v", err)
	}
	for _, unknown := range []string{"", "0.0.0.0:7400"} { // an agent of an earlier version, or without an address
		if k.Learn("10.0.0.1:7400", "hq", "hq-b", unknown); k.IsComplete("10.0.0.1:7400") {
			t.Errorf("it learned from %q", unknown)
		}
	}
	k.Learn("10.0.0.1:7400", "hq", "hq-b", "10.0.0.1:7400")
	if err := k.Check("10.0.0.1:7400", "hq", "hq-a"); !errors.As(err, new(*OtherAgentError)) {
		t.Errorf("another site: %v", err)
	}
	if b, err := os.ReadFile(k.Path); err != nil || string(b) != "10.0.0.1:7400 hq\n10.0.0.1:7400 hq hq-b\n" {
		t.Errorf("%q, %v", b, err)
	}
}
