package tree

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
)

const (
	// leaderActor is the actor of the changes that a leader proposes by itself, and not for a user.
	leaderActor = "fanout"
	// maxClockLag is how far a new leader's clock may be behind the clock of an earlier leader before a
	// warning is logged.
	maxClockLag = 10 * time.Second
)

// leadership is one term of this member as the leader of its group. Everything that only a leader does runs in
// ctx, which ends with the cause ErrNotRoot when the term ends. The state of a leadership is in memory only.
// The next leader learns it again from its members, its children and its parent.
type leadership struct {
	node *Node
	raft *raft.Raft

	ctx    context.Context
	cancel context.CancelCauseFunc
	// done is closed when run has returned.
	done chan struct{}

	// began is the start of the term by the machine's clock, for measuring durations.
	began time.Time
	// elected is the start of the term by the time of day that the agent trusts.
	elected time.Time

	// proposals has the changes that wait to be written to the raft log.
	proposals chan *proposal
	// confirmations has the calls that wait for a proof that this member is still the leader. Each call sends the
	// channel on which it expects the result.
	confirmations chan chan error

	// table has the latest health reports of this group and of all groups below it.
	table *health.Table
	// groupSource identifies this leader's reports on its own group in table.
	groupSource *health.Source
	// attach keeps the stream to the parent.
	attach *attachClient
	// roster is the description of the group that this leader sends to its members.
	roster atomic.Pointer[treev1.Roster]

	// upgradeTurns decides which member may switch its version. Only makeRoster uses it.
	upgradeTurns upgrade.Turns

	// heartbeatCount counts the heartbeats that were sent to all children, and gives each one its number.
	heartbeatCount atomic.Uint64

	// activeRestores counts the restores from a backup that are being written to the log.
	activeRestores atomic.Int32
	// restoreLock is held while a catalog is restored, or a restore is finished.
	restoreLock wait.Lock
	// remindLock is held while a restored headquarters repeats lost revocations of certificates. A child returns
	// them in a Remind call.
	remindLock wait.Lock
	// predecessors has the addresses at which the last visitPredecessors has found the former headquarters.
	predecessors atomic.Pointer[[]string]

	// wake triggers a round of reconcile, the loop that brings the catalog and the roster up to date.
	wake notify.Notifier
	// joinRequested notifies the goroutine that changes raft's configuration of a new entry in joinRequests.
	joinRequested notify.Notifier

	// membersLock is held while the set of members is checked and changed. It is a channel, so that a wait for
	// it can be cancelled.
	membersLock chan struct{}
	// demandLock is held while admitChild decides whether there is room for a child's demand. The demand has the
	// repositories that the child and the groups below it subscribe to.
	demandLock chan struct{}

	// Only the goroutine of reconcile uses the next four fields.

	// refusedChanges has the changes that the catalog has refused in this term, by changeKey.
	refusedChanges map[string]bool
	// nextPruneCheck is when the leader next looks for tombstones (records of deleted refs) that may be
	// dropped.
	nextPruneCheck time.Time
	// prune has the tombstones that the last such check has found ready to be dropped. It is nil if there were
	// none.
	prune *catalogv1.Prune
	// settledGroupInputs are the inputs of the last call of groupChanges that found nothing to change. While
	// the inputs stay the same, groupChanges skips its work.
	settledGroupInputs []any

	// mu guards the fields below.
	mu sync.Mutex
	// followers are the members that have a stream to this leader, by site.
	followers map[string]*follower
	// children has the newest stream of each attached group, by the group's path.
	children map[string]*child
	// joinRequests are the members that have asked to join and are not handled yet, by site.
	joinRequests map[string]*catalogv1.Member
	// claims record which sites may represent a child group, by the group's path.
	claims map[string]*claim
	// clones has the signs that two agents claim to be the same member, or the leader of the same child group.
	// It is keyed by the member's site, or by the path of the child group.
	clones map[string]cloneEvidence
	// recoveryAnswers has the changes that the children have returned to a restored headquarters, because its
	// backup lacks them. It is nil until answersFor creates it.
	recoveryAnswers *recoveryAnswers
}

// leadWhenElected runs a leadership for each term in which raft elects this member, until ctx ends.
func (n *Node) leadWhenElected(ctx context.Context, r *raft.Raft) {
	var current *leadership // nil while this member does not lead
	endTerm := func() {
		if current != nil {
			current.cancel(ErrNotRoot)
			<-current.done
			current = nil
		}
	}
	defer endTerm()

	// rosterChanged also notifies when the disk stalls or recovers.
	changed, stop := n.rosterChanged.Watch()
	defer stop()

	isElected := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case isElected = <-r.LeaderCh():
			// Raft may report a lost leadership and a new election as a single true. That is still a new term,
			// so the current one always ends.
			endTerm()
		}

		// A member whose disk does not answer does not lead, even if raft has elected it.
		if n.isStalled() {
			endTerm()
		} else if isElected && current == nil {
			current = n.newLeadership(ctx, r)
			go current.run()
		}
	}
}

// newLeadership returns the state for a new term. The term starts with a call of run.
func (n *Node) newLeadership(ctx context.Context, r *raft.Raft) *leadership {
	l := &leadership{
		node:           n,
		raft:           r,
		done:           make(chan struct{}),
		began:          time.Now(),
		elected:        n.cfg.Env.Now(),
		proposals:      make(chan *proposal),
		confirmations:  make(chan chan error),
		table:          health.NewTable(n.isMemberSite),
		followers:      map[string]*follower{},
		children:       map[string]*child{},
		joinRequests:   map[string]*catalogv1.Member{},
		claims:         map[string]*claim{},
		clones:         map[string]cloneEvidence{},
		refusedChanges: map[string]bool{},
		membersLock:    make(chan struct{}, 1),
		demandLock:     make(chan struct{}, 1),
	}
	l.ctx, l.cancel = context.WithCancelCause(ctx)

	l.table.InCatalog = n.catalogListsSite
	l.table.GroupsOf = n.siteGroups.get
	l.table.GoneAfter = n.cfg.Timeouts.Gone
	l.table.Env = n.cfg.Env
	// Only headquarters is sure of the newest revision, to which the table limits the revisions in reports.
	if n.cfg.isHeadquarters() {
		l.table.Newest = func() *catalogv1.Position { return n.Catalog().Position() }
	}

	const wholeGroup = "" // the source reports on the group, and not on one of its sites
	l.groupSource = l.table.Join(n.cfg.Group, wholeGroup)
	l.attach = newAttachClient(l)
	l.roster.Store(&treev1.Roster{})
	return l
}

// catalogListsSite reports whether the catalog lists a site in a group. With an empty site, it reports whether
// the catalog has the group.
func (n *Node) catalogListsSite(group, site string) bool {
	g, known := n.Catalog().Group(group)
	if !known {
		return false
	}
	if site == "" {
		return true
	}
	return slices.ContainsFunc(g.Sites, func(s *catalogv1.GroupSite) bool { return s.Site == site })
}

// run does the work of the leader, and returns when the term has ended and all its goroutines have stopped.
func (l *leadership) run() {
	defer close(l.done)
	if !l.awaitBarrier() {
		return
	}

	node := l.node
	node.log.Info("this site is now the root", "term", l.raft.CurrentTerm())
	l.warnIfClockLags()

	// Repair needs the list of members if the raft log gets damaged. So store it in its own file before this
	// leader writes anything of value to the log. If that fails, joinGroup tries again.
	_ = node.storeServers()

	// From here on, the rest of the node treats this member as the leader.
	node.metrics.isLeader.Set(1)
	node.leadership.Store(l)
	node.removedByPeer.Store(false)
	node.rosterChanged.Notify()

	var wg sync.WaitGroup
	wg.Go(l.runProposer)
	wg.Go(l.runConfirmer)
	wg.Go(l.reportSelf)
	wg.Go(l.reconcile)
	wg.Go(l.manageMembership)
	wg.Go(l.requestChecksums)
	if node.cfg.isHeadquarters() {
		wg.Go(l.finishAutomatically)
		wg.Go(l.watchOtherHeadquarters)
	} else {
		wg.Go(l.attach.run)
	}

	// forwardHealth blocks until the term ends.
	l.forwardHealth()

	node.leadership.Store(nil)
	// The roster is kept until the next leader sends its own.
	node.lastRoster.Store(l.roster.Load())
	wg.Wait()
	node.metrics.isLeader.Set(0)
	node.rosterChanged.Notify()
	node.healthChanged.Notify()
	node.log.Info("this site is no longer the root")
}

// warnIfClockLags logs a warning if this member's clock is far behind the latest time in the catalog.
func (l *leadership) warnIfClockLags() {
	lag := l.node.Catalog().Clock().Sub(l.node.cfg.Env.Now())
	if lag > maxClockLag {
		l.node.log.Warn("the clock here is behind the times in the catalog", "reason",
			fmt.Sprintf("by %s: it is wrong, or that of an earlier leader was", lag.Round(time.Second)))
	}
}

// awaitBarrier waits until everything that earlier terms have committed is applied here. It returns false if
// the term ends first, or if the state machine has failed to apply a command.
func (l *leadership) awaitBarrier() (mayLead bool) {
	for l.ctx.Err() == nil {
		err := l.raft.Barrier(l.node.cfg.Timeouts.Call).Error()
		if err == nil {
			return l.node.fsm.failure() == nil && l.ctx.Err() == nil
		}
		if !pause(l.ctx, retryPause) {
			return false
		}
	}
	return false
}

// RootContext returns a context that is derived from ctx, and ends with the cause ErrNotRoot when this member
// stops being the leader. It returns false if this member is not the leader.
func (n *Node) RootContext(ctx context.Context) (context.Context, bool) {
	l := n.leadership.Load()
	if l == nil {
		return nil, false
	}

	termCtx, cancel := context.WithCancelCause(ctx)
	stopWatchingTerm := context.AfterFunc(l.ctx, func() { cancel(ErrNotRoot) })
	// If ctx ends first, release the watch, which would otherwise stay until the end of the term.
	context.AfterFunc(termCtx, func() { stopWatchingTerm() })
	return termCtx, true
}

// head returns the newest known revision of headquarters' catalog.
func (l *leadership) head() uint64 {
	return max(l.attach.head.Load(), l.node.Catalog().Position().GetRevision())
}

// randomID returns a new random ID.
func randomID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}
