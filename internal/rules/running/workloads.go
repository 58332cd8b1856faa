package running

import (
	"cmp"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Remember tracks since which catalog revision each workload has had its image. That shows later, without any
// clock, whether the workload had the image before a release.
//
// It sets Since in the entries of a report, and returns the sorted list that the group stores for the next
// report. stored is the list from the previous report, and revision is the current revision of the group's
// catalog.
func Remember(stored []*catalogv1.ClusterWorkload, entries []Image, revision uint64) (next []*catalogv1.ClusterWorkload) {
	storedByName := map[string][]*catalogv1.ClusterWorkload{}
	for _, workload := range stored {
		storedByName[workload.Name] = append(storedByName[workload.Name], workload)
	}

	for i, entry := range entries {
		workload := toWorkload(entry, storedByName[entry.Workload], revision)
		entries[i].Since = workload.Since

		// A short-lived workload is stored only if it is failing, because each change of the stored list adds
		// an entry to the raft log.
		isShortLived := entry.Role == Job || entry.Role == Present
		if !isShortLived || workload.Failing {
			next = append(next, workload)
		}
	}

	slices.SortFunc(next, compareWorkloads)
	return slices.CompactFunc(next, SameWorkload)
}

// toWorkload converts an entry of a report to its stored form. stored has the earlier entries of the same
// workload. Since comes from the oldest of them that still applies. If there is none, it is revision.
func toWorkload(entry Image, stored []*catalogv1.ClusterWorkload, revision uint64) *catalogv1.ClusterWorkload {
	workload := &catalogv1.ClusterWorkload{
		Name:       entry.Workload,
		Repository: entry.Repository,
		Tag:        entry.Tag,
		Digest:     entry.Digest,
		Since:      revision,
		// Failing marks only the failures that may be older than a release, such as that of a Job.
		Failing: entry.mayHaveFailedEarlier(),
	}
	for _, old := range stored {
		// Since starts again when such a failure begins, so that it shows whether the release came first.
		if hasSameImage(workload, old) && workload.Failing == old.Failing {
			workload.Since = min(workload.Since, old.Since)
			workload.Digest = cmp.Or(workload.Digest, old.Digest)
		}
	}
	return workload
}

// hasSameImage reports whether two entries have the same image. An empty digest matches any digest, because a
// new pod has no digest until it has pulled its image.
func hasSameImage(a, b *catalogv1.ClusterWorkload) bool {
	sameDigest := a.Digest == b.Digest || a.Digest == "" || b.Digest == ""
	return a.Repository == b.Repository && a.Tag == b.Tag && sameDigest
}

func compareWorkloads(a, b *catalogv1.ClusterWorkload) int {
	return cmp.Or(
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Repository, b.Repository),
		cmp.Compare(a.Tag, b.Tag),
		cmp.Compare(a.Digest, b.Digest),
		cmp.Compare(a.Since, b.Since),
	)
}

// SameWorkload reports whether two entries in the results of Remember are equal.
func SameWorkload(a, b *catalogv1.ClusterWorkload) bool {
	return compareWorkloads(a, b) == 0 && a.Failing == b.Failing
}
