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

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
)

const (
	// leaderActor of the changes that a root proposes by itself.
	leaderActor = "fanout"
	// maxClockLag is how far a new leader's clock may be behind that of an earlier one before a warning is
	// logged.
	maxClockLag = 10 * time.Second
)

// leadership is one term of this member as the root of its group. Everything that only a root does runs in
// its context, which ends with the cause ErrNotRoot when the term ends. Its state is in memory only: the next
// root learns it again from its members, children and parent.
type leadership struct {
	node          *Node
	raft          *raft.Raft
	ctx           context.Context
	cancel        context.CancelCauseFunc
	done          chan struct{}
	began         time.Time
	elected       time.Time // began, by the time that the agent trusts
	proposals     chan *proposal
	confirmations chan chan error
	table         *health.Table
	groupSource   *health.Source // this root's reports on its own group
	attach        *attachClient
	roster        atomic.Pointer[treev1.Roster]
	// heartbeatCount counts those that were sent to children.
	heartbeatCount atomic.Uint64
	// activeRestores counts the restores that are being written to the log.
	activeRestores atomic.Int32
	// restoreLock is held while a catalog is restored, or a restore is finished.
	restoreLock wait.Lock
	// remindLock is held while the revocations of a child are taken over.
	remindLock wait.Lock
	// wake triggers reconcile.
	wake notify.Notifier
	// joinRequested triggers membership.
	joinRequested notify.Notifier
	// membersLock is held while the set of members is checked and changed.
	membersLock chan struct{}
	// demandLock is held while it is decided whether a child's demand fits.
	demandLock chan struct{}
	// refusedChanges changes by changeKey; used by reconcile only.
	refusedChanges map[string]bool
	// nextPruneCheck is when tombstones are checked again, and prune what the last check has found. Only reconcile uses them.
	nextPruneCheck time.Time
	prune          *catalogv1.Prune
	// settledGroupInputs is what groupChanges has read when it last found none; used by reconcile only.
	settledGroupInputs []any

	mu              sync.Mutex
	followers       map[string]*follower
	children        map[string]*child
	joinRequests    map[string]*catalogv1.Member
	claims          map[string]*claim        // by child group
	clones          map[string]cloneEvidence // by site of this group, or by child group
	recoveryAnswers *answers                 // see answersFor
}

// leadWhenElected runs a leadership for each term in which raft elects this member.
func (n *Node) leadWhenElected(ctx context.Context, r *raft.Raft) {
	var current *leadership
	endTerm := func() {
		if current != nil {
			current.cancel(ErrNotRoot)
			<-current.done
			current = nil
		}
	}
	defer endTerm()
	changed, stop := n.rosterChanged.Watch()
	defer stop()
	for isElected := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case isElected = <-r.LeaderCh():
			// A lost election followed by a won one may arrive as a single "leads". It is a new term all the
			// same.
			endTerm()
		}
		if n.isStalled() {
			endTerm()
		} else if isElected && current == nil {
			current = n.newLeadership(ctx, r)
			go current.run()
		}
	}
}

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
	l.table.InCatalog = func(group, site string) bool {
		g, known := n.Catalog().Group(group)
		return known && (site == "" || slices.ContainsFunc(g.Sites,
			func(s *catalogv1.GroupSite) bool { return s.Site == site }))
	}
	l.table.GroupsOf = n.siteGroups.get
	l.table.GoneAfter = n.cfg.Timeouts.Gone
	l.table.Env = n.cfg.Env
	if n.cfg.isHeadquarters() {
		l.table.Newest = func() *catalogv1.Position { return n.Catalog().Position() }
	}
	l.groupSource = l.table.Join(n.cfg.Group, "")
	l.attach = newAttachClient(l)
	l.roster.Store(&treev1.Roster{})
	return l
}

func (l *leadership) run() {
	defer close(l.done)
	if !l.awaitBarrier() {
		return
	}
	node := l.node
	node.log.Info("this site is now the root", "term", l.raft.CurrentTerm())
	if ahead := node.Catalog().Clock().Sub(node.cfg.Env.Now()); ahead > maxClockLag {
		node.log.Warn("the clock here is behind the times in the catalog", "reason",
			fmt.Sprintf("by %s: it is wrong, or that of an earlier leader was", ahead.Round(time.Second)))
	}
	_ = node.storeServers() // before the log has anything of value; joinGroup tries again
	node.metrics.isLeader.Set(1)
	node.leadership.Store(l)
	node.removedByPeer.Store(false)
	node.rosterChanged.Notify()
	var wg sync.WaitGroup
	wg.Go(l.proposer)
	wg.Go(l.runConfirmer)
	wg.Go(l.reportSelf)
	wg.Go(l.reconcile)
	wg.Go(l.membership)
	wg.Go(l.requestChecksums)
	if node.cfg.isHeadquarters() {
		wg.Go(l.finishByItself)
		wg.Go(l.watchOtherHeadquarters)
	} else {
		wg.Go(l.attach.run)
	}
	l.forwardHealth() // until the term ends
	node.leadership.Store(nil)
	node.lastRoster.Store(l.roster.Load()) // kept until the next root sends its own
	wg.Wait()
	node.metrics.isLeader.Set(0)
	node.rosterChanged.Notify()
	node.healthChanged.Notify()
	node.log.Info("this site is no longer the root")
}

// awaitBarrier waits until everything that earlier terms committed is applied here.
func (l *leadership) awaitBarrier() bool {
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

// RootContext returns a context that ends with the cause ErrNotRoot when this member stops being the root. It
// returns false if it is not the root.
func (n *Node) RootContext(ctx context.Context) (context.Context, bool) {
	l := n.leadership.Load()
	if l == nil {
		return nil, false
	}
	termCtx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(ErrNotRoot) })
	context.AfterFunc(termCtx, func() { stop() })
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
