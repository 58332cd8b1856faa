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

// rereadEvery is the time in which each repository is read once although Harbor shows no change, in case it
// failed to note one.
const rereadEvery = 24 * time.Hour

// changes knows which repositories of a Harbor have changed since all of their tags were asked for.
type changes struct {
	// RereadEvery is rereadEvery in sweeps.
	RereadEvery uint32
	// settings of the catalog, and what this site has taken over, when the tags were asked for.
	settings string
	// same means that these are as they were in the last sweep.
	same bool
	// states are those in Harbor's list at the beginning of the last whole sweep. It is empty if the list does
	// not show changes.
	states map[string]string
	// read has each repository whose tags were all asked for.
	read map[string]readRepository
}

type readRepository struct {
	state string // in Harbor's list before the tags were asked for
	// turns is in how many further sweeps some of its refs are asked for their referrers.
	turns int
	// owes: a quick sweep has read it, and its refs were not asked for their referrers since.
	owes bool
}

func newChanges(interval time.Duration) changes {
	sweeps := max(1, min(rereadEvery/max(interval, time.Second), 1000))
	return changes{RereadEvery: uint32(sweeps), read: map[string]readRepository{}} //nolint:gosec // bounded above
}

// unchanged reports whether Harbor shows that a repository is as it was when its tags were last asked for, so
// that they need not be asked for in a sweep.
func (c *changes) unchanged(repo string, sweep uint32) bool {
	state := c.states[repo]
	return state != "" && c.read[repo].state == state && !c.rereads(repo, sweep)
}

// rereads reports whether a sweep reads a repository whatever the lists show.
func (c *changes) rereads(repo string, sweep uint32) bool {
	return hashOf(repo)%c.RereadEvery == sweep%c.RereadEvery
}

// lately reports whether referrers in a repository may have changed since all of its refs were asked for them.
func (c *changes) lately(repo string) bool {
	r := c.read[repo]
	return r.state == "" || r.state != c.states[repo] || r.turns > 0
}

// asked notes that a sweep has asked for all tags of a repository, or put them into the queue for that. whole:
// also for all referrers.
func (c *changes) asked(repo string, whole bool) {
	state := c.states[repo]
	was := c.read[repo]
	switch {
	case state == "":
		delete(c.read, repo)
		return
	case whole:
		was.turns = 0
	case was.state != state:
		was.turns = ReferrersEvery
	}
	was.turns = max(0, was.turns-1)
	was.state = state
	c.read[repo] = was
}

// noteRead notes that the sweep has read a repository. The referrers that a quick one leaves out are asked for within
// rereadEvery, and not those of all repositories at once.
func (s *Sweeper) noteRead(repo string) {
	c := &s.Changes
	c.asked(repo, s.depth != regular)
	r, ok := c.read[repo]
	switch {
	case !ok:
		return
	case s.depth != regular:
		r.owes = s.depth == quick
	case r.owes && c.rereads(repo, s.number):
		r.owes = false
		r.turns = ReferrersEvery
	}
	c.read[repo] = r
}

// readStates asks Harbor which repositories have changed. Without an answer, all are read.
func (s *Sweeper) readStates(ctx context.Context) {
	c := &s.Changes
	s.compareSettings()
	c.states = map[string]string{}
	found, err := s.Registry.RepositoryStates(ctx)
	s.showsChanges.Store(err == nil)
	if err != nil {
		if !errors.Is(err, registry.ErrUnsupported) {
			s.Logger.Debug("Harbor did not list which repositories changed", "error", err)
		}
		clear(c.read)
		return
	}
	s.pace.Asked += 2 + len(found)/100
	s.share.begin(true) // few tags must be asked for
	for name, state := range found {
		if repo, known := s.Names.CatalogName(name); known {
			c.states[repo] = state
		}
	}
	for repo := range c.read {
		if c.states[repo] == "" {
			delete(c.read, repo)
		}
	}
}

// compareSettings finds out whether tags that have not changed must be judged again, since other settings may want
// something else of them.
func (s *Sweeper) compareSettings() {
	c := &s.Changes
	set, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.Desired.Catalog().Settings())
	settings := string(set) + s.Desired.Takeovers()
	c.same = err == nil && c.settings == settings
	if !c.same {
		clear(c.read)
		clear(s.calm)
	}
	c.settings = settings
}

// judged reports whether it is known what fanout would do about a tag in shadow mode, given what the registry lists for it
// now. A change of the record brings the ref into the queue by itself.
func (s *Sweeper) judged(ref catalog.Ref, served string) bool {
	p := s.Refs.Pending(ref)
	return s.depth == regular && s.Changes.same && s.Desired.Shadows(ref.Repository) && p.GetState() == refs.Accepted && p.GetDigest() == served && !s.Judge.HasOpenWork(ref)
}

// repositoryUnchanged sweeps a repository that has not changed: only refs that wait for something go into the
// queue, and those whose referrers are to be asked for.
func (s *Sweeper) repositoryUnchanged(ctx context.Context, repo string) {
	if !s.busy[repo] && !s.Changes.lately(repo) {
		return
	}
	for record := range s.Desired.Catalog().Repository(repo) {
		ref := catalog.RefOf(record)
		why := queue.Swept
		requests := 1
		if !record.GetDeleted() && !catalog.Optional(record) && s.hasTurn(ref) {
			s.probeReferrersAPI(ctx, record)
			if s.referrersAPI {
				why = queue.SweptWhole
				requests = wholeCost
			}
		}
		if why == queue.Swept && !s.Judge.HasOpenWork(ref) {
			continue
		}
		if s.pace.Wait(ctx, requests) != nil {
			return
		}
		s.Queue.AddFor(queue.KeyOf(ref), why)
	}
	s.Changes.asked(repo, false)
}

// isGuarded reports whether this sweep asks for all tags of a repository because a rule may refuse them. No list shows
// that, and a new scan report or a new rule changes no repository.
func (s *Sweeper) isGuarded(ctx context.Context, repo string) bool {
	if s.Config.Registry.Type != registry.TypeHarbor || s.depth != regular || !s.Changes.rereads(repo, s.number) {
		return false
	}
	s.pace.Asked++
	rules, err := s.Registry.PullRules(ctx, repo)
	return err == nil && (rules.Scanned || rules.Signed)
}
