package holds

import (
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
)

// A province has the records of all tags, but its embedded registry keeps only the images that it wants.
func TestCollection_KeepsWhatIsWanted(t *testing.T) {
	site := parttest.New(t, &config.Config{Site: "gd-a", Group: "hq/gd"})
	apply := func(c *catalogv1.Change) {
		t.Helper()
		if err := site.Catalog.Apply(&catalogv1.Command{Time: timestamppb.Now(), Changes: []*catalogv1.Change{c}})[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{
		Settings: &catalogv1.GroupSettings{Subscribe: &catalogv1.Subscription{Keep: 2}}}}})
	digest := func(n uint64) string { return registry.DigestOf([]byte{byte(n)}) }
	sum := make([]byte, 16)
	records := &catalogv1.Import{Position: &catalogv1.Position{Epoch: "e", Revision: 4, Sum: sum, Scope: "s"}}
	for n := range uint64(4) {
		records.Records = append(records.Records, &catalogv1.Record{Revision: n + 1, Sum: sum, Repository: "app", Tag: fmt.Sprint(n),
			Target: &catalogv1.Descriptor{Digest: digest(n)}})
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Import{Import: records}})
	c := &Collection{Desired: site.Desired, Refs: site.Refs, Names: &naming.Names{}, Store: site.Store.Store,
		Checks: local.NewChecks(), Underway: func(string, map[string]bool) {}}
	if _, err := c.Keep("app"); !errors.Is(err, errNotSwept) {
		t.Errorf("before the first sweep: %v", err)
	}
	c.Checks.Update(func(s *local.RegistryState) { s.SweptSince = time.Now() })
	if got, err := c.Keep("app"); err != nil || !maps.Equal(got, map[string]bool{digest(2): true, digest(3): true}) {
		t.Errorf("it keeps %v: %v", got, err)
	}
}
