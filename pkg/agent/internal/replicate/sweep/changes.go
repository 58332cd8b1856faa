package sweep

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// What the requests of a sweep show, from cheap to dear:
//
//   - Harbor's list of repositories, a hundred in a request: which of them changed since the last sweep, by a
//     push, a signature, a retention rule, or a tag that someone created, moved or deleted. Not what changed.
//     Pulls count as changes. Before version 2.15.2 it does not show pushes, and is not used.
//   - Harbor's list of artifacts, a hundred in a request: what each tag shows. Not tags of signatures, and not
//     whether the storage has lost a manifest. The regular check of all content finds that.
//   - The list of tags, in every registry: which tags there are. Not what they show.
//   - A HEAD for one tag: what it shows, and that its manifest can be read.
//
// A whole sweep trusts no list and asks for each tag, since the registry may have been restored or replaced.

// rereadInterval is the time in which each repository is read once although Harbor shows no change, in case it
// failed to note one.
const rereadInterval = 24 * time.Hour

// changeTracker knows which repositories of a Harbor have changed since all of their tags were asked for.
type changeTracker struct {
	// RereadEvery is rereadInterval in sweeps.
	RereadEvery uint32
	// settings of the catalog, and what this site has taken over, when the tags were asked for.
	settings string
	// sameSettings means that these are as they were in the last sweep.
	sameSettings bool
	// states are those in Harbor's list at the beginning of the last whole sweep. It is empty if the list does
	// not show changes.
	states map[string]string
	// lastRead has each repository whose tags were all asked for.
	lastRead map[string]repositoryRead
}

type repositoryRead struct {
	state string // in Harbor's list before the tags were asked for
	// referrerSweepsLeft is in how many further sweeps some of its refs are asked for their referrers.
	referrerSweepsLeft int
	// referrersPostponed: a quick sweep has read it, and its refs were not asked for their referrers since.
	referrersPostponed bool
}

func newChangeTracker(interval time.Duration) changeTracker {
	sweeps := max(1, min(rereadInterval/max(interval, time.Second), 1000))
	return changeTracker{RereadEvery: uint32(sweeps), lastRead: map[string]repositoryRead{}} //nolint:gosec // bounded above
}

// isUnchanged reports whether Harbor shows that a repository is as it was when its tags were last asked for, so
// that they need not be asked for in a sweep.
func (c *changeTracker) isUnchanged(repo string, sweep uint32) bool {
	state := c.states[repo]
	return state != "" && c.lastRead[repo].state == state && !c.isRereadDue(repo, sweep)
}

// isRereadDue reports whether a sweep reads a repository whatever the lists show.
func (c *changeTracker) isRereadDue(repo string, sweep uint32) bool {
	return hashOf(repo)%c.RereadEvery == sweep%c.RereadEvery
}

// referrersMayHaveChanged reports whether referrers in a repository may have changed since all of its refs were asked for them.
func (c *changeTracker) referrersMayHaveChanged(repo string) bool {
	r := c.lastRead[repo]
	return r.state == "" || r.state != c.states[repo] || r.referrerSweepsLeft > 0
}

// recordRead notes that a sweep has asked for all tags of a repository, or put them into the queue for that. whole:
// also for all referrers.
func (c *changeTracker) recordRead(repo string, withReferrers bool) {
	state := c.states[repo]
	read := c.lastRead[repo]
	switch {
	case state == "":
		delete(c.lastRead, repo)
		return
	case withReferrers:
		read.referrerSweepsLeft = 0
	case read.state != state:
		read.referrerSweepsLeft = ReferrersEvery
	}
	read.referrerSweepsLeft = max(0, read.referrerSweepsLeft-1)
	read.state = state
	c.lastRead[repo] = read
}

// noteRead notes that the sweep has read a repository. The referrers that a quick one leaves out are asked for within
// rereadInterval, and not those of all repositories at once.
func (s *Sweeper) noteRead(repo string) {
	changes := &s.Changes
	changes.recordRead(repo, s.depth != depthRegular)
	read, ok := changes.lastRead[repo]
	switch {
	case !ok:
		return
	case s.depth != depthRegular:
		read.referrersPostponed = s.depth == depthQuick
	case read.referrersPostponed && changes.isRereadDue(repo, s.number):
		read.referrersPostponed = false
		read.referrerSweepsLeft = ReferrersEvery
	}
	changes.lastRead[repo] = read
}

// readRepositoryStates asks Harbor which repositories have changed. Without an answer, all are read.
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
	s.pace.Asked += 2 + len(found)/100
	s.share.begin(true) // few tags must be asked for
	for name, state := range found {
		if repo, known := s.Names.CatalogName(name); known {
			changes.states[repo] = state
		}
	}
	for repo := range changes.lastRead {
		if changes.states[repo] == "" {
			delete(changes.lastRead, repo)
		}
	}
}

// compareSettings finds out whether tags that have not changed must be judged again, since other settings may want
// something else of them.
func (s *Sweeper) compareSettings() {
	changes := &s.Changes
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.Desired.Catalog().Settings())
	settings := string(encoded) + s.Desired.Takeovers()
	changes.sameSettings = err == nil && changes.settings == settings
	if !changes.sameSettings {
		clear(changes.lastRead)
		clear(s.quietChecksums)
	}
	changes.settings = settings
}

// isShadowResultCurrent reports whether it is known what fanout would do about a tag in shadow mode, given what the registry lists for it
// now. A change of the record brings the ref into the queue by itself.
func (s *Sweeper) isShadowResultCurrent(ref catalog.Ref, served string) bool {
	p := s.Refs.Pending(ref)
	return s.depth == depthRegular && s.Changes.sameSettings && s.Desired.Shadows(ref.Repository) && p.GetState() == refs.Accepted && p.GetDigest() == served && !s.Reconciler.HasOpenWork(ref)
}

// sweepUnchangedRepository sweeps a repository that has not changed: only refs that wait for something go into the
// queue, and those whose referrers are to be asked for.
func (s *Sweeper) sweepUnchangedRepository(ctx context.Context, repo string) {
	if !s.busy[repo] && !s.Changes.referrersMayHaveChanged(repo) {
		return
	}
	for record := range s.Desired.Catalog().Repository(repo) {
		ref := catalog.RefOf(record)
		cause := queue.Swept
		requests := 1
		if !record.GetDeleted() && !catalog.Optional(record) && s.isReferrerCheckDue(ref) {
			s.probeReferrersAPI(ctx, record)
			if s.hasReferrersAPI {
				cause = queue.SweptWhole
				requests = requestsWithReferrers
			}
		}
		if cause == queue.Swept && !s.Reconciler.HasOpenWork(ref) {
			continue
		}
		if s.pace.Wait(ctx, requests) != nil {
			return
		}
		s.Queue.AddFor(queue.KeyOf(ref), cause)
	}
	s.Changes.recordRead(repo, false)
}

// needsPullRuleCheck reports whether this sweep asks for all tags of a repository because a rule may refuse them. No list shows
// that, and a new scan report or a new rule changes no repository.
func (s *Sweeper) needsPullRuleCheck(ctx context.Context, repo string) bool {
	if s.Config.Registry.Type != registry.TypeHarbor || s.depth != depthRegular || !s.Changes.isRereadDue(repo, s.number) {
		return false
	}
	s.pace.Asked++
	rules, err := s.Registry.PullRules(ctx, repo)
	return err == nil && (rules.Scanned || rules.Signed)
}
