package rollout

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// A query is a long poll: the group answers as soon as a state changes. If nothing changes, it answers
	// after shortWait while a wave depends on it, and otherwise after longWait.
	shortWait = time.Minute
	longWait  = 30 * time.Minute
	// answerTimeout is how long an answer may be overdue. After that, the previous answer no longer counts.
	answerTimeout = 30 * time.Second
	// The pause between two requests grows from minAskPause to maxAskPause while they fail.
	minAskPause = time.Second
	maxAskPause = time.Minute
)

var errNotAnswered = errors.New(reasons.NotAnswered.Text)

// noItem is the value of subject.item for a ref that the rollout does not move.
const noItem = -1

// subject is an image about which a group's clusters are asked. It is a form of adminv1.RunningSubject that
// can be compared, and used as a map key.
type subject struct {
	ref    catalog.Ref
	digest string
	// rollout is the ID of the rollout that asks.
	rollout string
	// unchanged is true if the group had the image before the release, which changes other images there.
	unchanged bool
	// sourceTag is the tag from which the image was promoted.
	sourceTag string
	// rolledBack is true if the image should no longer run.
	rolledBack bool
	// onDemand is true if the group's subscription leaves out the ref, so that the group need not deploy it.
	onDemand bool
	// item is the index in the rollout's list of refs to move. It is noItem for a ref that was promoted with
	// them, but that all groups already had.
	item int
	// releasedRevision is the first revision of the catalog that gave the group the image.
	releasedRevision uint64
	// replaced is the digest of the image that this one replaces. It is empty for a first release.
	replaced string
	// unfinished has the digests that workloads may still run because earlier rollouts did not succeed.
	// concurrent has the digests that other tags of the repository get at the same time. Both are separated by
	// spaces.
	unfinished, concurrent string
}

// runningQuery asks a group how some subjects run in its clusters.
type runningQuery struct {
	subjects []subject
	// wait is how long the group may delay its answer if nothing changes.
	wait time.Duration
}

// groupAnswer is the last answer of a group.
type groupAnswer struct {
	running map[subject]*catalogv1.Running
	// err is the error if the last request failed.
	err error
	// queryOpenedAt is when the polling for this query began.
	queryOpenedAt time.Time
}

// runningWatch polls each group whose clusters matter to a rollout, to learn how the release runs there. It
// merges the queries of all rollouts into one query for each group. It lives for one term of leadership.
//
// The controller observes all rollouts about once a second. During that, it calls get, which registers a query
// and returns the last answer without waiting. At the end it calls commit, which starts and stops the pollers.
// So a new query has its first answer in a later observation.
type runningWatch struct {
	ask func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)

	// wanted contains the queries of the current observation, by group.
	wanted map[string]runningQuery
	// open contains the queries that are being polled, by group.
	open    map[string]openQuery
	pollers sync.WaitGroup

	// mu guards answers, which the pollers write. Only the controller's goroutine uses wanted and open.
	mu      sync.Mutex
	answers map[string]groupAnswer
}

// openQuery is a query that a goroutine is polling.
type openQuery struct {
	runningQuery
	opened time.Time
	cancel context.CancelFunc
}

func newRunningWatch(ask func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)) *runningWatch {
	return &runningWatch{
		ask:     ask,
		wanted:  map[string]runningQuery{},
		open:    map[string]openQuery{},
		answers: map[string]groupAnswer{},
	}
}

// get adds q to the query for a group, and returns the summary of q's subjects from the group's last answer.
// It fails if the merged query has too many subjects.
func (w *runningWatch) get(group string, q runningQuery) (worst *catalogv1.Running, healthy []uint32, err error) {
	merged := q
	if earlier, ok := w.wanted[group]; ok {
		merged = runningQuery{subjects: slices.Concat(earlier.subjects, q.subjects), wait: min(earlier.wait, q.wait)}
	}
	if len(merged.subjects) > clusters.MaxSubjects {
		return nil, nil, errors.New(reasons.TooManyImages.Text)
	}
	w.wanted[group] = merged

	w.mu.Lock()
	defer w.mu.Unlock()
	return w.answers[group].summarize(q.subjects)
}

// summarize returns the worst state of the subjects, and the indexes of the items that are healthy. The state
// is nil if no cluster runs the subjects. It returns the error of a failed request, or errNotAnswered if the
// answer does not cover all subjects.
func (a groupAnswer) summarize(subjects []subject) (worst *catalogv1.Running, healthy []uint32, err error) {
	if a.err != nil {
		return nil, nil, a.err
	}

	for _, s := range subjects {
		state, answered := a.running[s]
		if !answered {
			return nil, nil, errNotAnswered
		}

		// The group need not deploy an image that it gets only on demand, so ignore its absence.
		if s.onDemand && state.GetState() == running.NotDeployed {
			continue
		}
		if state.GetState() == running.Healthy && s.item != noItem {
			healthy = append(healthy, uint32(s.item))
		}
		worst = running.Worst(worst, state)
	}
	return worst, healthy, nil
}

// confirm reports whether a group has answered a query that was opened at since or later. Such an answer proves
// that the group is still reachable, which the silence of a long poll does not.
//
// If the open query is older, confirm cancels it. commit then opens a new one, which the group answers at once.
func (w *runningWatch) confirm(group string, since time.Time) (isAnswered bool) {
	if open, isOpen := w.open[group]; isOpen && open.opened.Before(since) {
		open.cancel()
		delete(w.open, group)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	answer := w.answers[group]
	return answer.err == nil && !answer.queryOpenedAt.Before(since)
}

// commit starts polling for the queries of the last observation, and cancels all other queries.
func (w *runningWatch) commit(ctx context.Context) {
	w.cancelOutdated()
	w.forgetUnwantedAnswers()
	w.openWanted(ctx)
	clear(w.wanted)
}

// cancelOutdated cancels each open query that has changed, or is no longer wanted.
func (w *runningWatch) cancelOutdated() {
	for group, open := range w.open {
		wanted := w.wanted[group]
		isUnchanged := wanted.wait == open.wait && slices.Equal(wanted.subjects, open.subjects)
		if !isUnchanged {
			open.cancel()
			delete(w.open, group)
		}
	}
}

// forgetUnwantedAnswers drops the answers of the groups that are no longer asked about any subject.
func (w *runningWatch) forgetUnwantedAnswers() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for group := range w.answers {
		if w.wanted[group].subjects == nil {
			delete(w.answers, group)
		}
	}
}

// openWanted starts a poller for each wanted query that has none.
func (w *runningWatch) openWanted(ctx context.Context) {
	for _, group := range slices.Sorted(maps.Keys(w.wanted)) {
		if _, isOpen := w.open[group]; isOpen {
			continue
		}
		q := w.wanted[group]
		queryCtx, cancel := context.WithCancel(ctx)
		w.open[group] = openQuery{runningQuery: q, opened: time.Now(), cancel: cancel}
		w.pollers.Go(func() { w.poll(queryCtx, group, q) })
	}
}

// poll sends a query to a group repeatedly and stores each answer, until ctx ends.
func (w *runningWatch) poll(ctx context.Context, group string, q runningQuery) {
	var last *adminv1.RunningAnswer
	opened := time.Now()
	pause := minAskPause
	for {
		resp, err := w.askOnce(ctx, group, q, last)
		last = resp

		// The results have the same order as the subjects.
		answer := groupAnswer{running: map[subject]*catalogv1.Running{}, err: err, queryOpenedAt: opened}
		for i, result := range resp.GetResults() {
			answer.running[q.subjects[i]] = result.GetRunning()
		}

		w.mu.Lock()
		if ctx.Err() == nil { // A canceled poller must not overwrite the answer of its successor.
			w.answers[group] = answer
		}
		w.mu.Unlock()

		if err != nil {
			pause = min(2*pause, maxAskPause)
		} else {
			pause = minAskPause
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

// askOnce sends one request. If last is not nil, the group waits until its answer differs from last, or until
// q.wait has passed. Otherwise it answers at once.
func (w *runningWatch) askOnce(
	ctx context.Context, group string, q runningQuery, last *adminv1.RunningAnswer,
) (*adminv1.RunningAnswer, error) {
	req := &adminv1.RunningRequest{Group: group}
	if last != nil {
		req.Known = last.GetChecksum()
		req.Wait = durationpb.New(q.wait)
	}
	for _, s := range q.subjects {
		req.Subjects = append(req.Subjects, &adminv1.RunningSubject{
			Repository:       s.ref.Repository,
			Tag:              s.ref.Tag,
			Digest:           s.digest,
			SourceTag:        s.sourceTag,
			RolledBack:       s.rolledBack,
			ReleasedRevision: s.releasedRevision,
			Replaced:         strings.Fields(s.replaced + " " + s.unfinished),
			Beside:           strings.Fields(s.concurrent),
			Rollout:          s.rollout,
			Unchanged:        s.unchanged,
		})
	}

	ctx, cancel := context.WithTimeout(ctx, req.GetWait().AsDuration()+answerTimeout)
	defer cancel()
	return w.ask(ctx, req)
}
