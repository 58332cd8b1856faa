package desired

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// reported caches the result of Reported. It outlasts all changes of the catalog that leave the clusters alone.
type reported struct {
	clusters []*catalogv1.Cluster
	names    map[string][]string
}

// Reported returns the digests that the group's clusters run, each with the names that they use for its repository.
// The result is shared: read only.
func (v *View) Reported(snap *catalog.Snapshot) map[string][]string {
	clusters := snap.Clusters()
	if last := v.reported.Load(); last != nil && slices.Equal(last.clusters, clusters) {
		return last.names
	}
	names := map[string][]string{}
	for _, c := range clusters {
		for _, im := range c.GetImages() {
			names[im.GetDigest()] = append(names[im.GetDigest()], im.GetRepository())
		}
	}
	for digest, list := range names {
		slices.Sort(list)
		names[digest] = slices.Compact(list)
	}
	v.reported.Store(&reported{clusters, names})
	return names
}
