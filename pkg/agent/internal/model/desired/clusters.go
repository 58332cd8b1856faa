package desired

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// reportedImages is the cached result of View.ReportedImages. It stays valid across all changes of the catalog that
// do not change the clusters.
type reportedImages struct {
	clusters []*catalogv1.Cluster // the clusters from which names was computed
	names    map[string][]string  // repository names by digest
}

// ReportedImages returns the images that the group's clusters report as running. It maps each digest to the
// sorted repository names under which the clusters use the image. The result is shared and must not be
// modified.
func (v *View) ReportedImages(snap *catalog.Snapshot) map[string][]string {
	clusters := snap.Clusters()

	// The catalog never modifies a cluster, but replaces it. So equal pointers mean equal clusters.
	if last := v.reportedCache.Load(); last != nil && slices.Equal(last.clusters, clusters) {
		return last.names
	}

	names := map[string][]string{}
	for _, c := range clusters {
		for _, image := range c.GetImages() {
			names[image.GetDigest()] = append(names[image.GetDigest()], image.GetRepository())
		}
	}
	for digest, list := range names {
		slices.Sort(list)
		names[digest] = slices.Compact(list)
	}

	v.reportedCache.Store(&reportedImages{clusters: clusters, names: names})
	return names
}
