package catalog

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/running"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Clusters returns the clusters that report to this group, sorted by name. The caller must not change them.
func (s *Snapshot) Clusters() []*catalogv1.Cluster { return s.clusters }

// noteCluster adds or replaces a cluster of this group, or removes it if n.Forget is set.
func (m *Machine) noteCluster(n *catalogv1.NoteCluster) *Refusal {
	if m.level < feature.Clusters {
		return refuse(ErrInvalid, "reports of clusters need feature level %d", feature.Clusters)
	}
	name := n.GetCluster().GetName()
	if err := running.CheckCluster(name); err != nil {
		return refuse(ErrInvalid, "%v", err)
	}

	clusters := slices.DeleteFunc(slices.Clone(m.clusters), func(c *catalogv1.Cluster) bool { return c.Name == name })
	if !n.Forget {
		clusters = append(clusters, proto.CloneOf(n.Cluster))
	}
	if len(clusters) > running.MaxClusters {
		return refuse(ErrInvalid, "cluster %s is new, and this group already has %d: report under the name of one of them, "+
			"or retire one with 'fanoutctl report --cluster NAME --retire'", name, running.MaxClusters)
	}

	slices.SortFunc(clusters, func(a, b *catalogv1.Cluster) int { return strings.Compare(a.Name, b.Name) })
	m.clusters = clusters
	return nil
}
