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
	// Earlier are other images of the ref. They identify the repository under any name.
	Earlier []string
	// RolledBack means that the image should no longer run.
	RolledBack bool

	// Released is the first revision that gave the group the image. With 0, workloads are not told apart.
	Released uint64
	// Replaced are the images whose workloads must move. A first release has none, and all of the repository must.
	Replaced []string
	// Beside are other images of the repository that are released at the same time.
	Beside []string
	// Same reports whether a digest that a cluster reports stands for an image.
	Same func(reported, image string) bool
}

// digestOf returns the digest under which an entry counts, and whether it concerns a subject at all.
func (c Cluster) digestOf(im Image, s Subject) (digest string, concerns bool) {
	digest = im.Digest
	inRepository := im.Repository == s.Repository || im.Repository == s.LocalName || slices.Contains(s.Earlier, digest)
	if inRepository && !slices.Contains(s.Digests, digest) {
		named := c.CatalogDigest(s.Repository, im.Tag)
		if named == "" && im.Tag == s.SourceTag {
			named = s.Digest
		}
		// The image was not pulled yet, or the runtime knows it under the digest of an earlier build.
		if digest == "" || s.Same(digest, named) {
			digest = named
		}
	}
	if slices.Contains(s.Digests, digest) {
		return s.Digest, true
	}
	return digest, inRepository
}

// Concerns reports whether a cluster has reported a subject, or another image of its repository.
func (c Cluster) Concerns(s Subject) bool { return len(c.byDigest(s)) > 0 }

func (c Cluster) stateOf(im Image, digest string) *catalogv1.Running {
	return &catalogv1.Running{
		State:    im.State,
		Cluster:  c.Name,
		Digest:   digest,
		Ready:    im.Ready,
		Total:    im.Total,
		Reason:   im.Reason,
		LastLoss: im.LastLoss,
	}
}

// byDigest returns what a cluster runs of a subject and of its repository.
func (c Cluster) byDigest(s Subject) map[string]*catalogv1.Running {
	found := map[string]*catalogv1.Running{}
	for _, im := range c.Images {
		if digest, concerns := c.digestOf(im, s); concerns {
			found[digest] = Worst(found[digest], c.stateOf(im, digest))
		}
	}
	return found
}

// Summarize returns how a subject runs at some clusters. It is nil if none of them has its repository.
func Summarize(clusters []Cluster, s Subject) (sum *catalogv1.Running) {
	releasedAgain := s.RolledBack && !slices.Contains(s.Digests, s.Digest)
	if releasedAgain {
		return nil
	}
	for _, c := range clusters {
		entries := c.Workloads
		if len(entries) == 0 || s.Released == 0 {
			entries = c.Images
		}
		if s.RolledBack {
			sum = Worst(sum, c.afterRollback(entries, s))
		} else {
			sum = Worst(sum, c.state(entries, s))
		}
	}
	return sum
}

// state judges a release by the workloads that have it, and by those that must still move to it.
func (c Cluster) state(entries []Image, s Subject) *catalogv1.Running {
	var services, jobs, unmoved *catalogv1.Running
	var hasRepository, hasService, namesWorkloads bool
	isStale := c.CatalogDigest(s.Repository, s.Tag) != s.Digest
	for _, im := range entries {
		digest, concerns := c.digestOf(im, s)
		precedesFirstService := im.Hook && im.State == Healthy && len(s.Replaced) == 0
		if !concerns || precedesFirstService {
			continue
		}
		hasRepository = true
		namesWorkloads = im.Workload != ""
		hasService = hasService || im.Role == Service || im.Role == Stopped
		state := c.stateOf(im, s.Digest)
		failedBefore := im.mayHaveFailedEarlier() && im.Since < s.Released
		switch {
		case im.State == Unknown:
			return state
		case im.Role == Present, IsTemplate(im.Role) && isStale:
		case digest != s.Digest:
			if s.mustMove(im, digest) {
				unmoved = cmp.Or(unmoved, c.notDeployed(im, s))
			}
		case IsTemplate(im.Role) && im.State == Healthy, im.Role != Service && failedBefore:
		case im.Role == Job:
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
		return &catalogv1.Running{State: Unknown, Cluster: c.Name, Digest: s.Digest, Reason: ReasonStale}
	}
	return sum
}

// mustMove reports whether a wave waits for a workload that has another image of the repository.
func (s Subject) mustMove(im Image, digest string) bool {
	is := func(image string) bool { return s.Same(digest, image) }
	switch {
	case im.Role != Service && im.Role != Scheduled:
		return false
	case slices.ContainsFunc(s.Replaced, is):
		return true
	case slices.ContainsFunc(s.Beside, is):
		return false
	}
	hadOtherVersion := len(s.Replaced) > 0 && im.Since < s.Released
	return !hadOtherVersion
}

func (c Cluster) notDeployed(im Image, s Subject) *catalogv1.Running {
	return &catalogv1.Running{
		State:      NotDeployed,
		Cluster:    c.Name,
		Digest:     s.Digest,
		Repository: s.Repository,
		Reason:     cmp.Or(im.Reason, im.Workload),
	}
}

// afterRollback returns what still runs of a release, or names a tag that is gone with it.
func (c Cluster) afterRollback(entries []Image, s Subject) (sum *catalogv1.Running) {
	isTagGone := c.CatalogDigest(s.Repository, s.Tag) == ""
	for _, im := range entries {
		digest, concerns := c.digestOf(im, s)
		hasEnded := im.Role == Job && im.State != Starting
		mayBeDeleted := im.Role == Stopped && im.State != Healthy
		if !concerns || hasEnded || mayBeDeleted {
			continue
		}
		state := c.stateOf(im, s.Digest)
		switch {
		case isTagGone && im.Tag == s.Tag && im.Role != Present:
			state.WithoutTag = []string{cmp.Or(im.Workload, c.Name)}
		case digest != s.Digest, IsTemplate(im.Role):
			continue
		}
		sum = Worst(sum, state)
	}
	return sum
}

// maxDetails bounds the result of Details.
const maxDetails = 100

// Details returns what each cluster runs of a subject and of its repository, the worst first.
func Details(clusters []Cluster, s Subject) (all []*catalogv1.Running) {
	for _, c := range clusters {
		all = append(all, sorted(c.byDigest(s))...)
	}
	slices.SortStableFunc(all, Compare)
	return all[:min(len(all), maxDetails)]
}

func sorted(byDigest map[string]*catalogv1.Running) (list []*catalogv1.Running) {
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		list = append(list, byDigest[digest])
	}
	slices.SortStableFunc(list, Compare)
	return list
}
