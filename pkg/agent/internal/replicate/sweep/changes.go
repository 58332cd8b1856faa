package sweep

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file lets a sweep skip the repositories of a Harbor that have not changed.
//
// A sweep can use these requests, from the cheapest to the most expensive:
//
//   - Harbor's list of repositories has 100 entries per request. It shows which repositories have changed since
//     the last sweep: by a push, a signature, a retention rule, or a tag that somebody has created, moved or
//     deleted. Pulls count as changes, too. It does not show what has changed. Before Harbor 2.15.2 it does not
//     reflect pushes, and is not used.
//   - Harbor's list of artifacts has 100 entries per request. It shows the digest of each tag. It omits the tags of
//     signatures, and does not reveal that the storage has lost a manifest. The scrub finds such losses.
//   - The list of tags, which every registry has, shows which tags exist, but not their digests.
//   - A HEAD request for one tag shows its digest, and that its manifest can be read.
//
// The depth of a sweep decides which of them it uses:
//
//   - A regular sweep runs at an interval, and trusts the lists.
//   - A quick sweep follows a start or an outage, and also requests the tags that are likely to have moved.
//   - A whole sweep trusts no list and requests each tag, because the registry may have been restored or replaced.
//
// Referrers are manifests that refer to an image, such as signatures. Checking them costs further requests. So after
// a repository has changed, these checks are spread over the next ReferrersEvery sweeps.

// rereadInterval is the time within which each repository is read once even if Harbor shows no change, in case
// Harbor has failed to record one. Such a read is called a reread.
const rereadInterval = 24 * time.Hour

// maxRereadSweeps limits the number of sweeps over which the rereads are spread.
const maxRereadSweeps = 1000

// harborPageSize is the number of entries that one request for a list of Harbor returns.
const harborPageSize = 100

// changeTracker tracks which repositories of a Harbor have changed since a sweep last read all their tags.
type changeTracker struct {
	// RereadEvery is rereadInterval as a number of sweeps.
	RereadEvery uint32

	// settings is an encoding of the catalog's settings and of this site's takeovers, as the last sweep saw
	// them. A takeover lets fanout change some repositories at a site in shadow mode.
	settings string
	// sameSettings is set if the settings have not changed since the previous sweep.
	sameSettings bool

	// states contains the state of each repository in Harbor's list at the beginning of the last sweep. A
	// state is an opaque value that changes whenever the repository changes. The map is empty if the list does
	// not reflect changes.
	states map[string]string
	// lastRead has an entry for each repository whose tags have all been read.
	lastRead map[string]repositoryRead
}

// repositoryRead describes the last time that a sweep read all tags of a repository.
type repositoryRead struct {
	// state is the repository's state in Harbor's list before the tags were read.
	state string
	// referrerSweepsLeft is the number of further sweeps that must check the referrers of some of its refs.
	referrerSweepsLeft int
	// referrersPostponed is set if a quick sweep has read the repository, and its referrers have not been
	// checked since.
	referrersPostponed bool
}

func newChangeTracker(interval time.Duration) changeTracker {
	sweeps := rereadInterval / max(interval, time.Second)
	sweeps = max(1, min(sweeps, maxRereadSweeps))
	return changeTracker{
		RereadEvery: uint32(sweeps), //nolint:gosec // bounded above
		lastRead:    map[string]repositoryRead{},
	}
}

// isUnchanged reports whether the sweep with the given number may skip the tags of a repository, because
// Harbor shows no change since they were last read.
func (c *changeTracker) isUnchanged(repo string, sweep uint32) bool {
	state := c.states[repo]
	return state != "" && c.lastRead[repo].state == state && !c.isRereadDue(repo, sweep)
}

// isRereadDue reports whether the sweep with the given number must read a repository even if the lists show no
// change. That is true once in RereadEvery sweeps, and the hash spreads the repositories over these sweeps.
func (c *changeTracker) isRereadDue(repo string, sweep uint32) bool {
	return hashOf(repo)%c.RereadEvery == sweep%c.RereadEvery
}

// referrersMayHaveChanged reports whether the referrers in a repository may have changed since they were last
// checked for all of its refs.
func (c *changeTracker) referrersMayHaveChanged(repo string) bool {
	read := c.lastRead[repo]
	wasNeverRead := read.state == ""
	hasChanged := read.state != c.states[repo]
	return wasNeverRead || hasChanged || read.referrerSweepsLeft > 0
}

// recordRead records that a sweep has read all tags of a repository, or has queued them to be read. It also
// counts down the sweeps that must still check the repository's referrers. If skipReferrerChecks is set, none must.
func (c *changeTracker) recordRead(repo string, skipReferrerChecks bool) {
	state := c.states[repo]
	if state == "" {
		// Harbor lists no state for the repository, so a later sweep can't tell whether it has changed.
		delete(c.lastRead, repo)
		return
	}

	read := c.lastRead[repo]
	switch {
	case skipReferrerChecks:
		read.referrerSweepsLeft = 0
	case read.state != state:
		// The repository has changed, so the checks start again. The current sweep was the first of them.
		read.referrerSweepsLeft = ReferrersEvery - 1
	case read.referrerSweepsLeft > 0:
		read.referrerSweepsLeft--
	}
	read.state = state
	c.lastRead[repo] = read
}

// noteReadAndPlanReferrers records that the current sweep has read a repository, and schedules the checks of its referrers:
//
//   - A whole sweep has checked the referrers, so no checks follow.
//   - A quick sweep has left out most referrers, so their checks are postponed.
//   - A regular sweep starts the postponed checks once the repository's reread is due. That happens within
//     rereadInterval, and not for all repositories at once.
func (s *Sweeper) noteReadAndPlanReferrers(repo string) {
	changes := &s.Changes
	skipReferrerChecks := s.depth != depthRegular
	changes.recordRead(repo, skipReferrerChecks)

	read, ok := changes.lastRead[repo]
	if !ok {
		return // Harbor lists no state for the repository, so recordRead has kept no entry.
	}

	switch s.depth {
	case depthWhole:
		read.referrersPostponed = false
	case depthQuick:
		read.referrersPostponed = true
	case depthRegular:
		if read.referrersPostponed && changes.isRereadDue(repo, s.number) {
			read.referrersPostponed = false
			read.referrerSweepsLeft = ReferrersEvery
		}
	}
	changes.lastRead[repo] = read
}

// readRepositoryStates asks Harbor for the state of each repository, to learn which have changed. If the
// registry gives no such list, the sweep reads all repositories.
func (s *Sweeper) readRepositoryStates(ctx context.Context) {
	changes := &s.Changes
	s.compareSettings()
	changes.states = map[string]string{}

	found, err := s.Registry.RepositoryStates(ctx)
	s.harborListsChanges.Store(err == nil)
	if err != nil {
		if !errors.Is(err, registry.ErrUnsupported) {
			s.Logger.Debug("Harbor did not list which repositories changed", "error", err)
		}
		clear(changes.lastRead)
		return
	}

	// Count an estimate of the list's requests, for the pace of the sweep.
	s.pace.Requests += 2 + len(found)/harborPageSize
	// Harbor's lists leave few tags to request. So this sweep takes all of them, instead of a share that
	// spreads them over several sweeps.
	s.share.begin(true /* includesAll */)

	for name, state := range found {
		if repo, known := s.Names.CatalogName(name); known {
			changes.states[repo] = state
		}
	}

	// Forget the repositories that Harbor no longer lists.
	for repo := range changes.lastRead {
		if changes.states[repo] == "" {
			delete(changes.lastRead, repo)
		}
	}
}

// compareSettings checks whether the settings have changed since the last sweep. If they have, it discards the
// results of earlier sweeps, because the new settings may require something else of a tag that has not
// changed.
func (s *Sweeper) compareSettings() {
	changes := &s.Changes
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.Desired.Catalog().Settings())
	settings := string(encoded) + s.Desired.TakeoverIDs()

	changes.sameSettings = err == nil && changes.settings == settings
	if !changes.sameSettings {
		clear(changes.lastRead)
		clear(s.quietChecksums)
	}
	changes.settings = settings
}

// isShadowResultCurrent reports whether a ref in shadow mode needs no new check. served is the digest that the
// registry lists for the tag, or "" if the tag is missing.
//
// In shadow mode, the agent only records what it would do about a tag, as a pending ref in the state
// refs.Accepted. That result stays valid while the settings and served are the same. If the record changes,
// the ref is queued without the sweep. Only a regular sweep relies on the result.
func (s *Sweeper) isShadowResultCurrent(ref catalog.Ref, served string) bool {
	pending := s.Refs.Pending(ref)
	if s.depth != depthRegular || !s.Changes.sameSettings || !s.Desired.Shadows(ref.Repository) {
		return false
	}
	hasResult := pending.GetState() == refs.Accepted && pending.GetDigest() == served
	return hasResult && !s.Reconciler.HasOpenWork(ref)
}

// sweepUnchangedRepository sweeps a repository that has not changed, without listing its tags. It queues only
// the refs that have open work, and the refs whose referrers are due for a check.
func (s *Sweeper) sweepUnchangedRepository(ctx context.Context, repo string) {
	// A repository is busy if it has a pending ref or an open deletion.
	if !s.busyRepos[repo] && !s.Changes.referrersMayHaveChanged(repo) {
		return
	}

	for record := range s.Desired.Catalog().Repository(repo) {
		ref := catalog.RefOf(record)

		var cause queue.Cause
		var requests int
		switch {
		case s.mustCheckReferrers(ctx, record):
			cause, requests = queue.SweptWhole, requestsWithReferrers // A worker checks the tag and its referrers.
		case s.Reconciler.HasOpenWork(ref):
			cause, requests = queue.Swept, 1 // A worker checks only the tag.
		default:
			continue
		}

		if s.pace.Wait(ctx, requests) != nil {
			return
		}
		s.Queue.AddFor(queue.KeyOf(ref), cause)
	}
	s.Changes.recordRead(repo, false /* skipReferrerChecks */)
}

// mustCheckReferrers reports whether the referrers of a record are due for a check, and the registry has the API
// that lists them. It may send a request to find out the latter.
func (s *Sweeper) mustCheckReferrers(ctx context.Context, record *catalogv1.Record) bool {
	if !isRequired(record) || !s.isReferrerCheckDue(catalog.RefOf(record)) {
		return false
	}
	s.probeReferrersAPI(ctx, record)
	return s.hasReferrersAPI
}

// needsPullRuleCheck reports whether this sweep must check if Harbor refuses to serve the tags of a
// repository. A Harbor project can have rules that refuse pulls, based on scans or signatures.
//
// No list shows such a refusal, and neither a new scan report nor a new rule changes the state of a
// repository. So in a project with such rules, a regular sweep checks the tags whenever the repository's
// reread is due.
func (s *Sweeper) needsPullRuleCheck(ctx context.Context, repo string) bool {
	if s.Config.Registry.Type != registry.TypeHarbor || s.depth != depthRegular {
		return false
	}
	if !s.Changes.isRereadDue(repo, s.number) {
		return false
	}

	s.pace.Requests++
	rules, err := s.Registry.PullRules(ctx, repo)
	if err != nil {
		return false // The rules are requested again at the next reread.
	}
	return rules.Scanned || rules.Signed
}
