package catalog_test

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestGroupConfigs: the settings of groups are checked, and survive a new table of roles.
func TestGroupConfigs(t *testing.T) {
	m := populated(t)
	set := func(level uint32, list ...*catalogv1.GroupConfig) error {
		data, _ := proto.Marshal(&catalogv1.GroupConfigs{Configs: list})
		return applyAtLevel(m, level, &catalogv1.Change{Kind: &catalogv1.Change_SetGroupConfigs{
			SetGroupConfigs: &catalogv1.SetGroupConfigs{Configs: data}}})
	}
	cities := &catalogv1.GroupConfig{Name: "cities", Groups: []string{"hq/*/*"}}
	if err := set(7, cities); !errors.Is(err, catalog.ErrUnknown) {
		t.Errorf("with an old member: %v", err)
	}
	for name, c := range map[string]*catalogv1.GroupConfig{
		"twice": cities, "no name": {}, "pattern": {Name: "a", Groups: []string{"["}}, "too big": {Name: strings.Repeat("a", 1<<17)},
		"drift": {Name: "a", Values: &catalogv1.GroupValues{DriftChanged: "ignore"}},
	} {
		if err := set(8, cities, c); !errors.Is(err, catalog.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := errors.Join(set(8, cities), applyAtLevel(m, 8, &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
		SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{AllowSelfApproval: true}}}})); err != nil {
		t.Fatal(err)
	}
	if err := set(8, cities); !errors.Is(err, catalog.ErrUnchanged) {
		t.Errorf("again, after a new table: %v", err)
	}
	if err := set(8); err != nil || m.Snapshot().GroupConfigs() != nil {
		t.Errorf("after the deletion: %v, %v", m.Snapshot().GroupConfigs(), err)
	}
}
