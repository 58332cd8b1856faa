package running

import (
	"cmp"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Remember sets Since in the entries of a report, and returns what the group stores for the next one. stored is the last
// result, and revision is that of the group's catalog.
func Remember(stored []*catalogv1.ClusterWorkload, entries []Image, revision uint64) (next []*catalogv1.ClusterWorkload) {
	byName := map[string][]*catalogv1.ClusterWorkload{}
	for _, w := range stored {
		byName[w.Name] = append(byName[w.Name], w)
	}
	for i, im := range entries {
		w := &catalogv1.ClusterWorkload{
			Name:       im.Workload,
			Repository: im.Repository,
			Tag:        im.Tag,
			Digest:     im.Digest,
			Since:      revision,
			Failing:    im.mayHaveFailedEarlier(),
		}
		for _, old := range byName[im.Workload] {
			if continues(w, old) {
				w.Since = min(w.Since, old.Since)
				w.Digest = cmp.Or(w.Digest, old.Digest)
			}
		}
		entries[i].Since = w.Since
		comesAndGoes := im.Role == Job || im.Role == Present // each change is an entry of the raft log
		if !comesAndGoes || w.Failing {
			next = append(next, w)
		}
	}
	slices.SortFunc(next, compareWorkloads)
	return slices.CompactFunc(next, SameWorkload)
}

// continues reports whether a workload still has the same image. A new pod has no digest until it has pulled that.
func continues(w, old *catalogv1.ClusterWorkload) bool {
	sameDigest := w.Digest == old.Digest || w.Digest == "" || old.Digest == ""
	return w.Repository == old.Repository && w.Tag == old.Tag && sameDigest && w.Failing == old.Failing
}

func compareWorkloads(a, b *catalogv1.ClusterWorkload) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag),
		cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.Since, b.Since))
}

// SameWorkload reports whether two results of Remember are equal.
func SameWorkload(a, b *catalogv1.ClusterWorkload) bool {
	return compareWorkloads(a, b) == 0 && a.Failing == b.Failing
}
