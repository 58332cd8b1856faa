package desired

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestSharedStorage: sites share a storage only if each finds what the other has pushed.
func TestSharedStorage(t *testing.T) {
	t.Parallel()
	of := func(shared string, names config.Renames, platforms ...string) string {
		return StorageName(&config.Config{Registry: config.Registry{Names: names}, Subscribe: config.Subscribe{Platforms: platforms}}, shared)
	}
	if got := of("nas", ""); got != "nas" {
		t.Errorf("without other settings it is %q: earlier versions know it as nas", got)
	}
	if got := of("", "a\tb\n", "linux/amd64"); got != "" {
		t.Errorf("a site without shared storage reports %q", got)
	}
	all := map[string]bool{}
	for range 2 {
		all[of("nas", "")], all[of("nas", "a\tb\n")], all[of("nas", "", "linux/amd64")], all[of("nas", "a\tb\n", "linux/amd64")] = true, true, true, true
	}
	if len(all) != 4 {
		t.Errorf("four settings result in %v", all)
	}
}
