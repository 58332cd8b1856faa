package desired

import (
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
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

// A probe has shown that a member has moved to another registry, and the catalog still has its old name.
func TestStorage_ProbeIsNewerThanName(t *testing.T) {
	m := catalog.New()
	set := &catalogv1.Change_SetMember{SetMember: &catalogv1.SetMember{Member: &catalogv1.Member{Site: "b", Shared: "x"}}}
	m.Apply(&catalogv1.Command{Actor: "test", Time: timestamppb.Now(), Changes: []*catalogv1.Change{{Kind: set}}})
	v := At(m.Snapshot(), "hq")
	v.config.Site = "a"
	v.SetSharing(Sharing{Name: "x"})
	if v.Storage("a") != v.Storage("b") {
		t.Error("members with one name have two storages")
	}
	v.SetSharing(Sharing{Name: "x", Probed: map[string]bool{"b": false}})
	if v.Storage("a") == v.Storage("b") {
		t.Error("two registries count as one")
	}
}
