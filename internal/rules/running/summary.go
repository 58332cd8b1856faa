package running

import (
	"cmp"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file answers one question for a group: have the right workloads moved to a release, and are they healthy?
// The image in question is the Subject. Summarize returns one state for all clusters, on which a rollout acts.
// Details returns the state of each image at each cluster, for people.
//
// For example, a release moves app/web:live from image A to image B. The state is NotDeployed while a Deployment
// still has A. Then it is the state that the cluster reports for B: Starting, Healthy or Failing. A workload that
// has had another image C since before the release is ignored.

// Cluster is the latest report of one cluster, as its group has received it. A cluster is a place that runs
// images, such as a Kubernetes cluster. A workload, such as a Deployment, has moved to a release once it uses
// the release's image.
type Cluster struct {
	Name string
	// Images has the entries of the report by image. Their state is Unknown if the report has expired.
	Images []Image
	// Workloads has the entries of the report by workload and image. It is empty if the reporter does not name
	// workloads.
	Workloads []Image
	// CatalogDigest returns the digest that the catalog assigned to a ref for this group when the report
	// arrived. It returns "" if the ref had no digest.
	CatalogDigest func(repository, tag string) string
}

// Subject is the image whose state is asked for, together with its ref and all names and digests under which a
// cluster may report it.
type Subject struct {
	Repository, Tag, Digest string
	// LocalName is the name of the repository in the site's registry.
	LocalName string
	// SourceTag is the tag from which the image was promoted.
	SourceTag string
	// Digests has Digest and the digests of its platform manifests. After a rollback, it omits the digests
	// that also belong to the ref's current image.
	Digests []string
	// OtherDigests are other images of the ref. An entry with one of these digests belongs to the repository,
	// whatever name the cluster uses for it.
	OtherDigests []string
	// RolledBack is true if the image should no longer run.
	RolledBack bool

	// ReleasedRevision is the first catalog revision that assigned the image to the group. It is compared with
	// Image.Since, to find out whether a workload had its image before the release. If it is 0, Summarize
	// reads the entries by image, and does not distinguish workloads.
	ReleasedRevision uint64
	// Replaced are the images that the release replaces. The workloads that have them must move to the
	// release. For a first release it is empty, and all workloads of the repository must move.
	Replaced []string
	// AlsoReleased are other images of the repository that are released at the same time.
	AlsoReleased []string
	// UnchangedIn has all images of the release, if that lists the subject but does not change it: see ownEntries.
	UnchangedIn []Subject
	// Same reports whether the digest reported, from a cluster, identifies the image with the digest image. The
	// two need not be equal: for example, a cluster may report the manifest of one platform.
	Same func(reported, image string) bool
}

// digestOf returns the digest under which an entry of the report counts. There are three cases:
//   - The entry has the subject's image: digest is subject.Digest, and isRelevant is true.
//   - The entry has another image of the subject's repository: digest identifies that image, and isRelevant is true.
//   - The entry belongs to another repository: isRelevant is false.
func (c Cluster) digestOf(entry Image, subject Subject) (digest string, isRelevant bool) {
	if slices.Contains(subject.Digests, entry.Digest) {
		return subject.Digest, true // A digest counts under any name.
	}
	hasRepositoryName := entry.Repository == subject.Repository || entry.Repository == subject.LocalName
	inRepository := hasRepositoryName || slices.Contains(subject.OtherDigests, entry.Digest)
	if !inRepository {
		return entry.Digest, false
	}

	// The entry counts as the image of its tag if nothing was pulled yet, or if the runtime reports that image
	// under the digest of an earlier build.
	tagDigest := c.expectedDigest(entry.Tag, subject)
	hasImageOfTag := entry.Digest == "" || subject.Same(entry.Digest, tagDigest)
	if !hasImageOfTag {
		return entry.Digest, true
	}
	if slices.Contains(subject.Digests, tagDigest) {
		return subject.Digest, true
	}
	return tagDigest, true
}

// expectedDigest returns the image that a tag of the subject's repository should have, or "" if that is unknown.
func (c Cluster) expectedDigest(tag string, subject Subject) string {
	if digest := c.CatalogDigest(subject.Repository, tag); digest != "" {
		return digest
	}
	if tag == subject.SourceTag {
		return subject.Digest // The subject was promoted from this tag.
	}
	return ""
}

// Concerns reports whether the cluster has reported the subject, or another image of its repository.
func (c Cluster) Concerns(s Subject) bool { return len(c.statesByDigest(s)) > 0 }

// stateOf converts an entry of the report to a result for the given digest.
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

// statesByDigest returns the state of each image of the subject's repository that the cluster has reported.
func (c Cluster) statesByDigest(subject Subject) map[string]*catalogv1.Running {
	states := map[string]*catalogv1.Running{}
	for _, entry := range c.Images {
		if digest, isRelevant := c.digestOf(entry, subject); isRelevant {
			states[digest] = Worst(states[digest], c.stateOf(entry, digest))
		}
	}
	return states
}

// Summarize returns the combined state of a subject at the clusters, which is the worst of their states. It
// returns nil if no cluster uses the subject's repository. After a rollback, it returns nil if no cluster
// still uses the subject.
func Summarize(clusters []Cluster, subject Subject) (combined *catalogv1.Running) {
	// Report nothing if the ref points to the rolled-back image again, since that image may then run. In that
	// case subject.Digests omits subject.Digest.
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
			combined = Worst(combined, c.stateAfterRollback(entries, subject))
		} else {
			combined = Worst(combined, c.releaseState(c.ownEntries(entries, subject), subject))
		}
	}
	return combined
}

// ownEntries leaves out the workloads that use an unchanged image for another product. Several teams may list the
// same sidecar in their releases, and a crash in one team's pods says nothing about the release of another.
//
// A workload belongs to the release if it also uses another of the release's repositories. If the image is in no
// such workload, it is a service of its own, and all entries are returned.
func (c Cluster) ownEntries(entries []Image, subject Subject) []Image {
	if len(subject.UnchangedIn) == 0 {
		return entries
	}

	usesSubject := map[string]bool{}
	for _, entry := range entries {
		if _, isRelevant := c.digestOf(entry, subject); isRelevant && entry.Workload != "" {
			usesSubject[entry.Workload] = true
		}
	}

	isOwn := map[string]bool{}
	for _, entry := range entries {
		isOtherPart := func(part Subject) bool {
			_, isRelevant := c.digestOf(entry, part)
			return isRelevant && part.Repository != subject.Repository
		}
		if usesSubject[entry.Workload] && slices.ContainsFunc(subject.UnchangedIn, isOtherPart) {
			isOwn[entry.Workload] = true
		}
	}
	if len(isOwn) == 0 {
		return entries
	}
	return slices.DeleteFunc(slices.Clone(entries), func(entry Image) bool { return !isOwn[entry.Workload] })
}

// releaseState returns the state of a release at the cluster. It is one of these:
//   - nil, if the cluster does not use the repository.
//   - Unknown, if the report has expired.
//   - Unused, if no workload runs the release or must move to it.
//   - Unknown, if the report is older than the release.
//   - Otherwise, the worst state among the workloads that run the release or must move to it.
func (c Cluster) releaseState(entries []Image, subject Subject) *catalogv1.Running {
	// A report is stale if it arrived before the group's catalog had the release.
	isStale := c.CatalogDigest(subject.Repository, subject.Tag) != subject.Digest

	var tally releaseTally
	for _, entry := range entries {
		digest, isRelevant := c.digestOf(entry, subject)
		if !isRelevant || subject.isPassedFirstHook(entry) {
			continue
		}
		if entry.State == Unknown {
			return c.stateOf(entry, subject.Digest) // The report has expired.
		}

		tally.noteEntry(entry)
		switch {
		case entry.Role == Present:
			// Such a pod, for example an old one, proves nothing about the release.
		case IsTemplate(entry.Role) && isStale:
			// Nor does a template, such as that of a CronJob, in a stale report.
		case digest == subject.Digest:
			tally.addMoved(entry, c.stateOf(entry, subject.Digest), subject.ReleasedRevision)
		case subject.mustMove(entry, digest):
			tally.unmoved = cmp.Or(tally.unmoved, c.notDeployed(entry, subject))
		}
	}

	worst := tally.worst()
	switch {
	case !tally.hasRepository:
		return nil
	case worst == nil:
		return &catalogv1.Running{State: Unused}
	case isStale:
		return &catalogv1.Running{State: Unknown, Cluster: c.Name, Digest: subject.Digest, Reason: ReasonStale}
	}
	return worst
}

// isPassedFirstHook reports whether an entry is a successful hook of a first release. A hook is a Job that Helm
// or Argo CD runs during an installation. Its success proves nothing, since the service may never be installed.
func (s Subject) isPassedFirstHook(entry Image) bool {
	isFirstRelease := len(s.Replaced) == 0
	return isFirstRelease && entry.Hook && entry.State == Healthy
}

// releaseTally collects what the entries of one report say about a release.
type releaseTally struct {
	services *catalogv1.Running // the worst state of the services that have the release
	jobs     *catalogv1.Running // the worst state of the Jobs that have the release
	unmoved  *catalogv1.Running // the first workload that must still move

	hasRepository  bool // some entry belongs to the release's repository
	hasService     bool // one of those entries is a service, running or stopped
	namesWorkloads bool // the entries are by workload, and not only by image
}

// noteEntry records that the report has an entry of the release's repository.
func (t *releaseTally) noteEntry(entry Image) {
	t.hasRepository = true
	t.namesWorkloads = entry.Workload != ""
	if entry.Role == Service || entry.Role == Stopped {
		t.hasService = true
	}
}

// addMoved counts a workload that has the release. state is the entry's state, which addMoved may modify.
func (t *releaseTally) addMoved(entry Image, state *catalogv1.Running, releasedRevision uint64) {
	if IsTemplate(entry.Role) && entry.State == Healthy {
		return // A template only names the image, and does not test it.
	}

	failedBeforeRelease := entry.mayHaveFailedEarlier() && entry.Since < releasedRevision
	if failedBeforeRelease {
		// The release is not to blame. It may even fix a failing service, which therefore counts as Starting.
		if entry.Role != Service {
			return
		}
		state.State = Starting
	}

	if entry.Role == Job {
		t.jobs = Worst(t.jobs, state)
	} else {
		t.services = Worst(t.services, state)
	}
}

// worst returns the worst state among the workloads that count, or nil if none counts.
func (t *releaseTally) worst() *catalogv1.Running {
	// If the report names no workloads, all its entries count as one service. Once any entry runs the release,
	// that service has moved, so the entries with old images are ignored.
	unmoved := t.unmoved
	if t.services != nil && !t.namesWorkloads {
		unmoved = nil
	}

	// If the cluster has a service of the repository, only the service can prove the release healthy. So
	// successful jobs are ignored.
	jobs := t.jobs
	if t.hasService && jobs.GetState() == Healthy {
		jobs = nil
	}
	return Worst(Worst(t.services, jobs), unmoved)
}

// mustMove reports whether a rollout waits for a workload to move to the subject. digest is the image that the
// workload has now, which is another image of the same repository.
func (s Subject) mustMove(entry Image, digest string) bool {
	runsImage := func(image string) bool { return s.Same(digest, image) }
	switch {
	case entry.Role != Service && entry.Role != Scheduled:
		return false // Only a service and the template of a CronJob have to move.
	case slices.ContainsFunc(s.Replaced, runsImage):
		return true
	case slices.ContainsFunc(s.AlsoReleased, runsImage):
		return false
	}

	// The workload has none of the replaced images. If it has had its image since before the release, it
	// follows another version, and need not move.
	hadOtherVersion := len(s.Replaced) > 0 && entry.Since < s.ReleasedRevision
	return !hadOtherVersion
}

// notDeployed returns the result for a workload that must still move to the subject.
func (c Cluster) notDeployed(entry Image, subject Subject) *catalogv1.Running {
	return &catalogv1.Running{
		State:      NotDeployed,
		Cluster:    c.Name,
		Digest:     subject.Digest,
		Repository: subject.Repository,
		Reason:     cmp.Or(entry.Reason, entry.Workload),
	}
}

// stateAfterRollback returns the combined state of the workloads that still run a rolled-back release, or that
// still use a tag which the rollback has removed. It returns nil if there are no such workloads.
func (c Cluster) stateAfterRollback(entries []Image, subject Subject) (combined *catalogv1.Running) {
	isTagGone := c.CatalogDigest(subject.Repository, subject.Tag) == ""
	for _, entry := range entries {
		digest, isRelevant := c.digestOf(entry, subject)
		hasEnded := entry.Role == Job && entry.State != Starting
		mayBeDeleted := entry.Role == Stopped && entry.State != Healthy
		if !isRelevant || hasEnded || mayBeDeleted {
			continue
		}

		state := c.stateOf(entry, subject.Digest)
		usesRemovedTag := isTagGone && entry.Tag == subject.Tag && entry.Role != Present
		if usesRemovedTag {
			state.WithoutTag = []string{cmp.Or(entry.Workload, c.Name)}
		}
		runsRelease := digest == subject.Digest && !IsTemplate(entry.Role)
		if usesRemovedTag || runsRelease {
			combined = Worst(combined, state)
		}
	}
	return combined
}

const (
	// maxDetails is the maximum number of results that Details returns.
	maxDetails = 100
	// maxTags is the maximum number of tags in one of these results.
	maxTags = 10
)

// Details returns the state of each image of the subject's repository at each cluster, the worst first.
func Details(clusters []Cluster, subject Subject) (all []*catalogv1.Running) {
	for _, c := range clusters {
		states := c.statesByDigest(subject)
		c.addUses(states, subject)
		all = append(all, sortedStates(states)...)
	}
	slices.SortStableFunc(all, Compare)
	return all[:min(len(all), maxDetails)]
}

// addUses adds to the result of statesByDigest under which tags the cluster has each image, and whether its use has ended.
func (c Cluster) addUses(states map[string]*catalogv1.Running, subject Subject) {
	entries := c.Workloads
	if len(entries) == 0 {
		entries = c.Images
	}

	isInUse := map[string]bool{}
	for _, entry := range entries {
		digest, isRelevant := c.digestOf(entry, subject)
		state := states[digest]
		if !isRelevant || state == nil {
			continue
		}

		hasEnded := entry.Role == Stopped || (entry.Role == Job && entry.State != Starting)
		isInUse[digest] = isInUse[digest] || !hasEnded
		state.Ended = !isInUse[digest]

		isNewTag := entry.Tag != "" && !slices.Contains(state.Tags, entry.Tag)
		if isNewTag && !hasEnded && len(state.Tags) < maxTags {
			state.Tags = append(state.Tags, entry.Tag)
		}
	}
}

// sortedStates returns the values of byDigest, the worst first. Equal states are ordered by digest.
func sortedStates(byDigest map[string]*catalogv1.Running) (list []*catalogv1.Running) {
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		list = append(list, byDigest[digest])
	}
	slices.SortStableFunc(list, Compare)
	return list
}
