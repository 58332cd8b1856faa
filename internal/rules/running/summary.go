package running

import (
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Cluster is what a group knows of one cluster.
type Cluster struct {
	Name string
	// Images have the state Unknown if the report has expired.
	Images []Image
	// Shown returns the digest that the catalog gave the group under a ref when the report arrived.
	Shown func(repository, tag string) string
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
}

// byDigest returns what a cluster runs of a subject and of its repository.
func (c Cluster) byDigest(s Subject) map[string]*catalogv1.Running {
	found := map[string]*catalogv1.Running{}
	for _, im := range c.Images {
		inRepository := im.Repository == s.Repository || im.Repository == s.LocalName || slices.Contains(s.Earlier, im.Digest)
		digest := im.Digest
		if digest == "" && inRepository { // it was not pulled yet
			digest = c.Shown(s.Repository, im.Tag)
			if digest == "" && im.Tag == s.SourceTag {
				digest = s.Digest
			}
		}
		switch {
		case slices.Contains(s.Digests, digest):
			digest = s.Digest
		case !inRepository:
			continue
		}
		found[digest] = Worst(found[digest], &catalogv1.Running{
			State: im.State, Cluster: c.Name, Digest: digest, Ready: im.Ready, Total: im.Total, Reason: im.Reason,
		})
	}
	return found
}

// Summarize returns how a subject runs at some clusters. It is nil if none of them runs it, or is expected to.
func Summarize(clusters []Cluster, s Subject) (sum *catalogv1.Running) {
	releasedAgain := s.RolledBack && !slices.Contains(s.Digests, s.Digest)
	if releasedAgain {
		return nil
	}
	for _, c := range clusters {
		sum = Worst(sum, c.state(s))
	}
	return sum
}

func (c Cluster) state(s Subject) *catalogv1.Running {
	found := c.byDigest(s)
	if s.RolledBack || len(found) == 0 {
		return found[s.Digest]
	}
	worst := sorted(found)[0]
	waits := &catalogv1.Running{State: Unknown, Cluster: c.Name, Digest: s.Digest, Reason: worst.Reason}
	switch {
	case worst.State == Unknown:
	case c.Shown(s.Repository, s.Tag) != s.Digest:
		waits.Reason = ReasonStale
	case found[s.Digest] != nil:
		return found[s.Digest]
	default:
		waits.State, waits.Repository = NotDeployed, s.Repository
	}
	return waits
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
