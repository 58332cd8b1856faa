package running

import (
	"cmp"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Cluster is what a group knows of one cluster.
type Cluster struct {
	Name string
	// Images have the state Unknown if the report has expired.
	Images []Image
	// Workloads has the same by workload. It is empty if the reporter names none.
	Workloads []Image
	// CatalogDigest returns the digest that the catalog gave the group under a ref when the report arrived.
	CatalogDigest func(repository, tag string) string
}

// Subject is an image under a ref, with all names and digests by which a cluster may know it.
type Subject struct {
	Repository, Tag, Digest string
	// LocalName is the name of the repository in the site's registry.
	LocalName string
	// SourceTag is the tag from which it was promoted.
	SourceTag string
	// Digests has Digest and the manifests of its platforms. After a rollback, it lacks those that the ref has now.
	Digests []string
	// OtherDigests are other images of the ref. They identify the repository under any name.
	OtherDigests []string
	// RolledBack means that the image should no longer run.
	RolledBack bool

	// ReleasedRevision is the first revision that gave the group the image. With 0, workloads are not told apart.
	ReleasedRevision uint64
	// Replaced are the images whose workloads must move. A first release has none, and all of the repository must.
	Replaced []string
	// AlsoReleased are other images of the repository that are released at the same time.
	AlsoReleased []string
	// Same reports whether a digest that a cluster reports stands for an image.
	Same func(reported, image string) bool
}

// digestOf returns the digest under which an entry counts, and whether it concerns a subject at all.
func (c Cluster) digestOf(entry Image, subject Subject) (digest string, isRelevant bool) {
	digest = entry.Digest
	inRepository := entry.Repository == subject.Repository || entry.Repository == subject.LocalName || slices.Contains(subject.OtherDigests, digest)
	if inRepository && !slices.Contains(subject.Digests, digest) {
		tagDigest := c.CatalogDigest(subject.Repository, entry.Tag)
		if tagDigest == "" && entry.Tag == subject.SourceTag {
			tagDigest = subject.Digest
		}
		// The image was not pulled yet, or the runtime knows it under the digest of an earlier build.
		if digest == "" || subject.Same(digest, tagDigest) {
			digest = tagDigest
		}
	}
	if slices.Contains(subject.Digests, digest) {
		return subject.Digest, true
	}
	return digest, inRepository
}

// Concerns reports whether a cluster has reported a subject, or another image of its repository.
func (c Cluster) Concerns(s Subject) bool { return len(c.statesByDigest(s)) > 0 }

func (c Cluster) stateOf(entry Image, digest string) *catalogv1.Running {
	return &catalogv1.Running{
		State:    entry.State,
		Cluster:  c.Name,
		Digest:   digest,
		Ready:    entry.Ready,
		Total:    entry.Total,
		Reason:   entry.Reason,
		LastLoss: entry.LastLoss,
	}
}

// statesByDigest returns what a cluster runs of a subject and of its repository.
func (c Cluster) statesByDigest(subject Subject) map[string]*catalogv1.Running {
	states := map[string]*catalogv1.Running{}
	for _, entry := range c.Images {
		if digest, isRelevant := c.digestOf(entry, subject); isRelevant {
			states[digest] = Worst(states[digest], c.stateOf(entry, digest))
		}
	}
	return states
}

// Summarize returns how a subject runs at some clusters. It is nil if none of them has its repository.
func Summarize(clusters []Cluster, subject Subject) (sum *catalogv1.Running) {
	releasedAgain := subject.RolledBack && !slices.Contains(subject.Digests, subject.Digest)
	if releasedAgain {
		return nil
	}
	for _, c := range clusters {
		entries := c.Workloads
		if len(entries) == 0 || subject.ReleasedRevision == 0 {
			entries = c.Images
		}
		if subject.RolledBack {
			sum = Worst(sum, c.stateAfterRollback(entries, subject))
		} else {
			sum = Worst(sum, c.releaseState(entries, subject))
		}
	}
	return sum
}

// releaseState judges a release by the workloads that have it, and by those that must still move to it.
func (c Cluster) releaseState(entries []Image, subject Subject) *catalogv1.Running {
	var services, jobs, unmoved *catalogv1.Running
	var hasRepository, hasService, namesWorkloads bool
	isStale := c.CatalogDigest(subject.Repository, subject.Tag) != subject.Digest
	for _, entry := range entries {
		digest, isRelevant := c.digestOf(entry, subject)
		precedesFirstService := entry.Hook && entry.State == Healthy && len(subject.Replaced) == 0
		if !isRelevant || precedesFirstService {
			continue
		}
		hasRepository = true
		namesWorkloads = entry.Workload != ""
		hasService = hasService || entry.Role == Service || entry.Role == Stopped
		state := c.stateOf(entry, subject.Digest)
		failedBefore := entry.mayHaveFailedEarlier() && entry.Since < subject.ReleasedRevision
		switch {
		case entry.State == Unknown:
			return state
		case entry.Role == Present, IsTemplate(entry.Role) && isStale:
		case digest != subject.Digest:
			if subject.mustMove(entry, digest) {
				unmoved = cmp.Or(unmoved, c.notDeployed(entry, subject))
			}
		case IsTemplate(entry.Role) && entry.State == Healthy, entry.Role != Service && failedBefore:
		case entry.Role == Job:
			jobs = Worst(jobs, state)
		case failedBefore: // the release may be its fix
			state.State = Starting
			services = Worst(services, state)
		default:
			services = Worst(services, state)
		}
	}
	if services != nil && !namesWorkloads {
		unmoved = nil
	}
	if hasService && jobs.GetState() == Healthy {
		jobs = nil
	}
	sum := Worst(Worst(services, jobs), unmoved)
	switch {
	case sum == nil && hasRepository:
		return &catalogv1.Running{State: Unused}
	case sum != nil && isStale:
		return &catalogv1.Running{State: Unknown, Cluster: c.Name, Digest: subject.Digest, Reason: ReasonStale}
	}
	return sum
}

// mustMove reports whether a wave waits for a workload that has another image of the repository.
func (s Subject) mustMove(entry Image, digest string) bool {
	runsImage := func(image string) bool { return s.Same(digest, image) }
	switch {
	case entry.Role != Service && entry.Role != Scheduled:
		return false
	case slices.ContainsFunc(s.Replaced, runsImage):
		return true
	case slices.ContainsFunc(s.AlsoReleased, runsImage):
		return false
	}
	hadOtherVersion := len(s.Replaced) > 0 && entry.Since < s.ReleasedRevision
	return !hadOtherVersion
}

func (c Cluster) notDeployed(entry Image, subject Subject) *catalogv1.Running {
	return &catalogv1.Running{
		State:      NotDeployed,
		Cluster:    c.Name,
		Digest:     subject.Digest,
		Repository: subject.Repository,
		Reason:     cmp.Or(entry.Reason, entry.Workload),
	}
}

// stateAfterRollback returns what still runs of a release, or names a tag that is gone with it.
func (c Cluster) stateAfterRollback(entries []Image, subject Subject) (sum *catalogv1.Running) {
	isTagGone := c.CatalogDigest(subject.Repository, subject.Tag) == ""
	for _, entry := range entries {
		digest, isRelevant := c.digestOf(entry, subject)
		hasEnded := entry.Role == Job && entry.State != Starting
		mayBeDeleted := entry.Role == Stopped && entry.State != Healthy
		if !isRelevant || hasEnded || mayBeDeleted {
			continue
		}
		state := c.stateOf(entry, subject.Digest)
		switch {
		case isTagGone && entry.Tag == subject.Tag && entry.Role != Present:
			state.WithoutTag = []string{cmp.Or(entry.Workload, c.Name)}
		case digest != subject.Digest, IsTemplate(entry.Role):
			continue
		}
		sum = Worst(sum, state)
	}
	return sum
}

// maxDetails bounds the result of Details.
const maxDetails = 100

// Details returns what each cluster runs of a subject and of its repository, the worst first.
func Details(clusters []Cluster, subject Subject) (all []*catalogv1.Running) {
	for _, c := range clusters {
		all = append(all, sortedStates(c.statesByDigest(subject))...)
	}
	slices.SortStableFunc(all, Compare)
	return all[:min(len(all), maxDetails)]
}

func sortedStates(byDigest map[string]*catalogv1.Running) (list []*catalogv1.Running) {
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		list = append(list, byDigest[digest])
	}
	slices.SortStableFunc(list, Compare)
	return list
}
