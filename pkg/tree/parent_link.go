package tree

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
)

// attachClient keeps the group attached to the leader of its parent group, and has the state of that link. It
// exists for one term of this group's leader. attach_client.go has the code that runs the stream.
//
// The only lasting state is the catalog. So the stream may end at any moment, and the next stream continues at
// the position that the group has committed.
type attachClient struct {
	leader *leadership

	// answerTimeout is how long a parent may take to answer. Only the goroutine of run uses it.
	answerTimeout time.Duration

	// head is the newest revision of headquarters' catalog that a parent has reported.
	head atomic.Uint64
	// lastHeartbeat is the number of the last heartbeat on the current stream.
	lastHeartbeat atomic.Uint64
	// heartbeatPause is the longest time.Duration from the parent's last heartbeat to its next one. It is 0 if
	// the parent sends its heartbeats at a fixed rate.
	heartbeatPause atomic.Int64
	// ackDue triggers an acknowledgement to the parent.
	ackDue notify.Notifier

	// preferredAddr is the address that the next attempt to attach uses, or nil. It is set when the group is
	// attached to another headquarters, such as one that was restored from a backup, and the group's own
	// headquarters answers at that address.
	preferredAddr atomic.Pointer[string]
	// headquartersContact is the last contact with the group's own headquarters, if that is its parent.
	headquartersContact atomic.Pointer[contact]

	// mu guards the fields below.
	mu sync.Mutex

	// group is the path of the parent group. It is empty while this group is detached, which means that it has
	// no stream to a parent.
	group string
	// members are the members of the parent group from which content can be fetched.
	members []*treev1.ParentMember
	// attachedAt is when the group last attached to a parent.
	attachedAt time.Time
	// detachedAt is when the group lost its parent. It is zero while the group is attached.
	detachedAt time.Time

	// state and reason describe the link in the group's health, for any kind of fault. They are empty while
	// nothing is wrong.
	state  string
	reason string
	// whyDetached is the result of [Node.Detached]: it explains only why the group has no parent. It is empty
	// while the group is attached, and stays empty when a stream is ended on purpose.
	whyDetached string

	// foreignEpoch is the parent's epoch, if this group does not follow it, because the parent's catalog has
	// another history than the group's. Otherwise it is empty.
	foreignEpoch string
	// epochProblem explains why the group does not follow the parent's epoch, and epochFix what an operator
	// can do.
	epochProblem, epochFix string
	// offered is what this group has learned about the parent's catalog: the epochs that it continues, and its
	// access table.
	offered offeredCatalog

	// cloneReport is the parent's last report that several agents claim to lead this group. It is empty if
	// there is only one.
	cloneReport string
	// cutOff is the group above that the parent reports as detached. It is nil if all are attached.
	cutOff *treev1.CutOff
	// unpublished lists the pushes to the registries of headquarters that are not in the catalog. It is nil if
	// the parent has not reported them.
	unpublished *treev1.Unpublished

	// lastNotified is the parent in the last call of Config.OnParent. It is nil before the first call, and
	// points to an empty string if that call reported no parent.
	lastNotified *string
}

// newAttachClient returns the client for a new term. A group below headquarters starts as detached.
func newAttachClient(l *leadership) *attachClient {
	a := &attachClient{leader: l}
	if !l.node.cfg.isHeadquarters() {
		a.state = string(states.Behind)
		a.reason = "attaching to the parent"
		a.detachedAt = l.node.cfg.Env.Now()
		a.whyDetached = a.reason
	}
	return a
}

// parent returns the path of the parent group, or "" while the group is detached.
func (a *attachClient) parent() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.group
}

// detachedSince returns when the group lost its parent. It returns nil while the group is attached.
func (a *attachClient) detachedSince() *timestamppb.Timestamp {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.detachedAt.IsZero() {
		return nil
	}
	return timestamppb.New(a.detachedAt)
}

// Detached returns why the group is not attached to a parent. It returns "" while the group is attached. It
// also returns "" if this member is not the leader, because only the leader has the reason.
func (n *Node) Detached() string {
	l := n.leadership.Load()
	if l == nil {
		return ""
	}

	l.attach.mu.Lock()
	defer l.attach.mu.Unlock()
	return l.attach.whyDetached
}

// currentCutOff returns the group that is detached, so that the changes of headquarters can't arrive here. It
// is this group or a group above. The result is nil if no such group is known.
func (a *attachClient) currentCutOff() *treev1.CutOff {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.detachedAt.IsZero() {
		return &treev1.CutOff{Group: a.leader.node.cfg.Group, Since: timestamppb.New(a.detachedAt)}
	}
	return a.cutOff
}

// noteCutOff stores which group the parent reports as detached. cutOff is nil if there is none. It returns an
// error if that group is neither the parent nor a group above it, or if the report has no valid time.
func (a *attachClient) noteCutOff(parent string, cutOff *treev1.CutOff) error {
	if cutOff != nil {
		isParentOrAbove := grouppath.Within(parent, cutOff.GetGroup())
		hasValidTime := cutOff.GetSince().CheckValid() == nil
		if !isParentOrAbove || !hasValidTime {
			return message.Errorf("group %.80q reports that %.80q is cut off, which is not above it", parent,
				cutOff.GetGroup())
		}
	}

	a.mu.Lock()
	same := proto.Equal(a.cutOff, cutOff)
	a.mu.Unlock()
	if !same {
		a.update(func() { a.cutOff = cutOff })
	}
	return nil
}

// parents returns the members of the parent group from which content can be fetched. While the group is
// detached, it returns the last known members, which may still answer.
func (a *attachClient) parents() []*treev1.ParentMember {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.members
}

// status returns the state of the link to the parent, with the reason.
func (a *attachClient) status() (state, reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.state, a.reason
}

// cause returns the cause for the condition of a degraded link, such as cause.NoParent. If no specific cause
// applies, it returns the name of the state. The result is meaningless for a link that is not degraded.
func (a *attachClient) cause() string {
	parent, foreignEpoch := a.parentAndForeignEpoch()
	switch {
	case parent == "":
		return cause.NoParent
	case foreignEpoch != "":
		return cause.ForeignEpoch
	}
	return string(states.Degraded)
}

// update calls change with a.mu held. It then updates the metric, and wakes the leader so that it passes the
// new state on.
func (a *attachClient) update(change func()) {
	a.mu.Lock()
	change()
	attached := a.group != ""
	a.mu.Unlock()

	if attached {
		a.leader.node.metrics.attached.Set(1)
	} else {
		a.leader.node.metrics.attached.Set(0)
	}
	a.leader.wake.Notify()
}

var errNotAttached = errors.New("not attached to a parent")

// noteDetached records that the group has no parent now. err is the reason why the stream has ended or the
// attempt has failed.
func (a *attachClient) noteDetached(err error) {
	a.mu.Lock()
	why := detachedReason(err, a.group)
	a.mu.Unlock()

	// A stream that was ended on purpose is opened again at once, so that is not reported as a failure.
	isFailure := !errors.Is(err, errAttachAgain)
	a.update(func() {
		if a.detachedAt.IsZero() {
			a.detachedAt = a.leader.node.cfg.Env.Now()
		}
		a.group = ""
		a.foreignEpoch = ""
		a.cutOff = nil
		a.unpublished = nil
		if isFailure {
			a.whyDetached = message.Shorten(why)
			a.state = string(states.Degraded)
			a.reason = message.Shorten(errNotAttached.Error() + ": " + why)
		}
	})

	if isFailure {
		const noParent, noPeer = "", ""
		a.callOnParent(noParent, noPeer, false /* fallback */, why)
	}
}

// errParentNotLeader is the reason why a stream ends if the agent at its other end does not lead the parent
// group.
var errParentNotLeader = errors.New("it is not the root of its group now")

// detachedReason describes for an operator why the group is detached. from is the group to which it was
// attached until now, or "" if there was none.
func detachedReason(err error, from string) string {
	if from != "" && errors.Is(err, errParentNotLeader) {
		return "the root of " + from + " changed; looking for the new one"
	}
	return wording.Of(err)
}

// callOnParent calls Config.OnParent, if the parent has changed since the last call. peer is the site that
// serves the stream. fallback is set for a fallback parent: a group higher up, which is used while the real
// parent is down. If the group is detached, parent is empty and why has the reason.
func (a *attachClient) callOnParent(parent, peer string, fallback bool, why string) {
	a.mu.Lock()
	changed := a.lastNotified == nil || *a.lastNotified != parent
	a.lastNotified = &parent
	a.mu.Unlock()

	if changed && a.leader.node.cfg.OnParent != nil {
		a.leader.node.cfg.OnParent(parent, peer, fallback, why)
	}
}

// noteHead raises a.head to a revision of headquarters' catalog that the parent has reported. It never lowers
// it.
func (a *attachClient) noteHead(revision uint64) {
	for {
		old := a.head.Load()
		if revision <= old {
			return
		}
		if a.head.CompareAndSwap(old, revision) {
			a.leader.wake.Notify()
			return
		}
	}
}

// updateBehindState sets the state of the link to "behind" while the parent's catalog has a lower revision
// than this group's, and clears that state when the parent has caught up. It replaces no other state. parent
// is the epoch and the revision of the parent's catalog.
func (a *attachClient) updateBehindState(welcome *treev1.Welcome, parent *catalogv1.Position) {
	const behind = "the parent is behind this group: "
	own := a.leader.node.Catalog().Position()
	parentIsBehind := parent.GetEpoch() == own.GetEpoch() && parent.GetRevision() < own.GetRevision()

	state, _ := a.status()
	linkIsHealthy := state == ""
	// While the group is attached, only this function sets the state "behind", so it may also clear that
	// state.
	parentWasBehind := states.Site(state) == states.Behind

	switch {
	case parentIsBehind && linkIsHealthy:
		a.update(func() {
			a.state = string(states.Behind)
			a.reason = fmt.Sprintf("%s%s is at revision %d", behind, welcome.GetGroup(),
				parent.GetRevision())
		})
	case parentWasBehind && !parentIsBehind:
		a.update(func() {
			a.state = ""
			a.reason = ""
		})
	}
}

// unpublishedAbove returns the unpublished pushes at headquarters, as the parent has reported them. It returns
// nil if the parent has not reported them, or if the group is detached.
func (a *attachClient) unpublishedAbove() *treev1.Unpublished {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.unpublished
}

// noteUnpublished checks and stores the unpublished pushes that the parent reports. If u is nil, they have not
// changed.
func (a *attachClient) noteUnpublished(u *treev1.Unpublished) error {
	if u == nil {
		return nil
	}
	if err := health.CheckUnpublished(u); err != nil {
		return err
	}
	a.update(func() { a.unpublished = u })
	return nil
}

// parentAndForeignEpoch returns the parent group, and its epoch if this group does not follow it. Each result
// may be empty.
func (a *attachClient) parentAndForeignEpoch() (parent, epoch string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.group, a.foreignEpoch
}

// ForeignEpoch explains why this group does not follow its parent, if their catalogs have different histories
// (epochs). The text has the reason, a semicolon, and the fix. It is empty if the group follows its parent, or
// if this member is not the leader.
func (n *Node) ForeignEpoch() string {
	if problem, fix := n.EpochProblem(); problem != "" {
		return problem + "; " + fix
	}
	return ""
}

// EpochProblem returns the reason and the fix of [Node.ForeignEpoch] separately.
func (n *Node) EpochProblem() (problem, fix string) {
	l := n.leadership.Load()
	if l == nil || l.attach == nil {
		return "", ""
	}

	a := l.attach
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.foreignEpoch == "" {
		return "", ""
	}
	return a.epochProblem, a.epochFix
}

// noteEpochProblem records why the group does not follow its parent.
func (a *attachClient) noteEpochProblem(problem, fix string) {
	a.update(func() { a.setEpochProblem(problem, fix) })
}

// setEpochProblem is noteEpochProblem for a caller that holds a.mu.
func (a *attachClient) setEpochProblem(problem, fix string) {
	a.epochProblem = "foreign epoch: " + problem
	a.epochFix = fix
	a.state = string(states.Degraded)
	a.reason = a.epochProblem + "; " + fix
}

// describeForeignEpoch describes a parent's epoch that does not continue this group's, and what to do about it.
func (n *Node) describeForeignEpoch(parent, epoch string) (problem, fix string) {
	own := n.Catalog().Position()
	if epoch == own.GetEpoch() {
		// The epoch has the same ID, but other changes. Revisions then no longer show what is newer, neither in
		// the catalog nor in the stored state of a site. So the only safe fix is to start with empty data.
		problem = fmt.Sprintf("%s has other changes in epoch %s than this group, which is at revision "+
			"%d, as after a disk was restored from a copy", parent, epoch, own.GetRevision())
		fix = fmt.Sprintf("stop all agents of %s, move 'raft' and 'store' out of each dataDir, and start "+
			"them: they receive the catalog again", n.cfg.Group)
		return problem, fix
	}

	// The newest signed statement of headquarters may say that it has replaced the parent's epoch.
	if _, newest := n.trust.keysAndNewest(); isSuccessorOf(newest, epoch) {
		problem = parent + " has the catalog of a headquarters that was replaced"
		fix = "let it connect to the new one, or stop it"
		return problem, fix
	}

	problem = fmt.Sprintf("%s has epoch %s, this group has epoch %s up to revision %d, which it "+
		"does not continue", parent, epoch, own.GetEpoch(), own.GetRevision())
	fix = fmt.Sprintf("an operator must accept it: fanoutctl --server %s epoch accept", n.cfg.FabricAdvertise)
	return problem, fix
}
