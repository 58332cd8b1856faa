package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// defaultHistoryPeriod is how far back problems are listed if --since is not set.
	defaultHistoryPeriod = 24 * time.Hour

	// historyTimeout is how long the command waits for the history from the group's leader if neither --since
	// nor --follow is set.
	historyTimeout = 5 * time.Second

	// historyInterval is how often --follow polls the history.
	historyInterval = 2 * time.Second

	// historyOverlap is how far each poll reaches back into the period of the previous response. The overlap
	// is needed because the leader may change, and the clocks of two leaders may differ.
	historyOverlap = 10 * time.Minute
)

func (a *app) eventsCommand() *cobra.Command {
	events := &eventList{app: a}
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show recent events, and when problems began and ended",
		Long: `Show the latest events that the agent remembers, and the problems of the last day, oldest first, one
per line. What happens again and again is shown once, with a count. With --follow, the command also
prints new events, and continues when the agent restarts. It ends with Ctrl-C, or with exit code 0
after --timeout.

With --since, show only when problems began and ended. They are kept for 30 days, also for sites that
are offline now. --all adds the other events of that time, as far as the agents remember them.

With --for, show the problems of one site, or of a group and the groups below it. Other events about
that group, site or ref are collected from all agents concerned. An agent that could not be asked is
listed as a NotAsked event. If a name is ambiguous, write group/NAME, site/NAME or ref/NAME. With
--follow, the ref may be one that is not pushed yet; include its tag.`,
		Example: `  fanoutctl events
  fanoutctl events --since 12h --for guangdong
  fanoutctl events --follow
  fanoutctl events --for team/app:1.4 --follow
  fanoutctl events -o json | jq 'select(.type == "Warning")'`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := events.parseSince(); err != nil {
				return err
			}

			err := a.withClient(cmd.Context(), events.printWithReconnects)
			if events.follow && errors.Is(err, errTimeout) {
				return nil // A timeout is the normal end of --follow.
			}
			return err
		},
	}

	cmd.Flags().BoolVarP(&events.follow, "follow", "f", false, "continue with new events")
	cmd.Flags().StringVar(&events.historyReq.Of, "for", "", "show only events about this group, site or ref, from all agents concerned")
	cmd.Flags().StringVar(&events.since, "since", "", "show the problems since an RFC 3339 time, or of the last duration, such as 12h or 7d")
	cmd.Flags().BoolVar(&events.all, "all", false, "with --since, also show the events that are not about problems")
	a.completeFlag(cmd, "for", a.completeAnyName)
	return cmd
}

// eventList prints the output of "fanoutctl events". It merges two sources in the order of time:
//
//   - The history, in which the leader of a group records when problems began and ended. The API calls the period
//     of one problem an episode.
//   - The recent events that agents keep in memory.
//
// With --since and without --all, it prints only the history. It remembers which events it has printed, so
// that it can continue after a lost connection.
type eventList struct {
	app *app

	// These are the values of --follow, --all and --since.
	follow bool
	all    bool
	since  string

	// historyReq is the next request for the history. Its start moves forward with each response. Its field Of
	// is the value of --for.
	historyReq adminv1.EpisodesRequest
	// firstHistory is the first history that the agent has sent. Unlike later ones, it covers the whole
	// requested period. It is nil until it has arrived.
	firstHistory *view.History

	// mu guards the output and the following fields.
	mu sync.Mutex
	// responded tells retryOnDisconnect that the current connection has worked, so that it may reconnect. It is
	// set when an event of an agent arrives. With --follow, it is also set when the history arrives.
	responded bool
	// historyCursor tracks which events of the history were already added to pending.
	historyCursor view.HistoryCursor
	// pending holds the events of the history that are not printed yet. Each is printed just before the first later
	// event of an agent.
	pending []view.Event
	// agentCursor tracks which events of the agents were already handled.
	agentCursor view.EventCursor
}

// hasSince reports whether --since is set. The history is then required. Otherwise it only adds to the events of
// the agents.
func (l *eventList) hasSince() bool { return l.since != "" }

// parseSince sets the start of historyReq from --since. It sends a duration as a duration, not as a time,
// because the clock of this machine may differ from the agent's.
func (l *eventList) parseSince() error {
	if !l.hasSince() {
		l.historyReq.Last = durationpb.New(defaultHistoryPeriod)
		return nil
	}

	if at, err := time.Parse(time.RFC3339, l.since); err == nil {
		l.historyReq.Since = timestamppb.New(at)
		return nil
	}

	now := time.Now()
	at, err := parseSinceFlag(l.since, now)
	l.historyReq.Last = durationpb.New(now.Sub(at))
	return err
}

// printWithReconnects runs printEvents, and runs it again each time the connection is lost.
func (l *eventList) printWithReconnects(ctx context.Context, c *client.Client) error {
	output := l.app.newDisplay()
	output.frame = nil // Print notes as lines of their own, also on a terminal.
	return l.app.retryOnDisconnect(ctx, c, &l.responded, output.note, func(ctx context.Context) error {
		return l.printEvents(ctx, c)
	})
}

// printEvents prints events until there are no more, or until the connection is lost. With --follow, it keeps
// waiting for new ones.
func (l *eventList) printEvents(ctx context.Context, c *client.Client) error {
	history, err := l.fetchHistory(ctx, c)
	if err != nil {
		if l.hasSince() {
			return explainHistoryError(err)
		}
		// The agents' events are available even from an older agent, or in a group without a leader.
		return l.printAgentEvents(ctx, c, false /* skipHistoryEvents */)
	}

	// The response names no group if --for names a ref, which has no history, or an unknown name, which the
	// next call refuses.
	hasHistory := history.GetGroup() != ""
	if l.firstHistory == nil {
		l.firstHistory = new(view.HistoryOf(history))
		if l.hasSince() && hasHistory {
			printHistoryLimits(l.app.stderr, *l.firstHistory)
		}
	}

	if !hasHistory {
		return l.printAgentEvents(ctx, c, false /* skipHistoryEvents */)
	}
	return l.printWithHistory(ctx, c, history.GetGroup())
}

// explainHistoryError adds advice to the error of a request for the history, if the agent is too old for it.
func explainHistoryError(err error) error {
	if status.Code(err) != codes.Unimplemented {
		return err
	}
	return &advice.Error{
		What: "the agent or the leader of its group is too old for --since",
		Hint: "Upgrade the agents of that group, or run the command without --since.",
	}
}

// printWithHistory prints the history of group, which is in l.pending, either alone or merged with the agents'
// events. With --follow, it polls the history at the same time.
func (l *eventList) printWithHistory(ctx context.Context, c *client.Client, group string) error {
	tasks, ctx := errgroup.WithContext(ctx)
	if l.hasSince() && !l.all {
		// Only the history is wanted, so its events need not wait for those of the agents.
		if err := l.flush(); err != nil {
			return err
		}
	} else {
		// Only the history of a whole group can replace the agents' own events about outages.
		skipHistoryEvents := l.selectsWholeGroup(group)
		tasks.Go(func() error { return l.printAgentEvents(ctx, c, skipHistoryEvents) })
	}
	if l.follow {
		tasks.Go(func() error { return l.followHistory(ctx, c) })
	}

	if err := tasks.Wait(); err != nil {
		return err
	}
	return l.flush()
}

// selectsWholeGroup reports whether --for selects the whole group with this path, and not just one of its
// sites. --for may give only the end of the path, such as "guangdong" for hq/guangdong.
func (l *eventList) selectsWholeGroup(path string) bool {
	name := strings.TrimPrefix(l.historyReq.GetOf(), "group/")
	return name == "" || strings.HasSuffix("/"+path, "/"+name)
}

// printHistoryLimits prints why the history may be incomplete, so that the user does not mistake a short list
// for a time without problems. It also prints a note if the history is empty.
func printHistoryLimits(out io.Writer, h view.History) {
	if h.RecordedSince.After(h.Since) {
		fmt.Fprintf(out, "The history begins at %s.\n", h.RecordedSince.Format(time.DateTime+"Z"))
	}
	if h.Volatile {
		fmt.Fprintln(out, "The history is not being stored, because the group has an older member or its leader's disk fails.")
	}
	if len(h.Episodes) == 0 {
		fmt.Fprintln(out, "No problem was recorded in that time.")
	}
}

// fetchHistory requests the history, adds its new events to pending, and prepares historyReq for the next
// call.
func (l *eventList) fetchHistory(ctx context.Context, c *client.Client) (*adminv1.EpisodesResponse, error) {
	if !l.hasSince() && !l.follow {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, historyTimeout)
		defer cancel()
	}

	r, err := client.Call(ctx, c.Episodes, &l.historyReq)
	if err != nil {
		return nil, err
	}

	// The next request starts historyOverlap before the end of this response, but not before its start.
	l.historyReq.Last = nil
	l.historyReq.Since = r.GetSince()
	overlapStart := r.GetAsOf().AsTime().Add(-historyOverlap)
	if overlapStart.After(r.GetSince().AsTime()) {
		l.historyReq.Since = timestamppb.New(overlapStart)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	// With --follow, a response with the history is enough to allow reconnecting later.
	if l.follow {
		l.responded = true
	}
	l.pending = append(l.pending, l.historyCursor.Events(r)...)
	return r, nil
}

// followHistory polls the history and prints its new events until ctx ends or a call fails.
func (l *eventList) followHistory(ctx context.Context, c *client.Client) error {
	for wait.Sleep(ctx, historyInterval) {
		_, err := l.fetchHistory(ctx, c)
		if status.Code(err) == codes.Unimplemented {
			// An older member has become the leader. Report a lost connection, so that the command starts again.
			return status.Error(codes.Unavailable, "the leader of the group has changed")
		}
		if err != nil {
			return err
		}
		if err := l.flush(); err != nil {
			return err
		}
	}

	if err := l.flush(); err != nil {
		return err
	}
	return ctx.Err()
}

// printAgentEvents prints the events that agents keep in memory. If skipHistoryEvents is set, it skips the
// events that the history also reports, such as the loss of a group or a member.
func (l *eventList) printAgentEvents(ctx context.Context, c *client.Client, skipHistoryEvents bool) error {
	// After a reconnect, the agent sends old events again. resumeAt marks the last events that were handled
	// on earlier connections.
	resumeAt := l.agentCursor.Clone()
	receive := func(r *adminv1.EventsResponse) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.responded = true
		if isNew := resumeAt.Before(r); !isNew {
			return nil
		}
		l.agentCursor.Note(r)
		return l.printAgentEvent(r, skipHistoryEvents)
	}

	// For a user who may view only one group and those below it, retryInRegion sets an empty req.Of to that
	// group.
	req := &adminv1.EventsRequest{Follow: l.follow, Of: l.historyReq.GetOf()}
	return retryInRegion(ctx, c, &req.Of, func() error {
		return client.ReceiveEach(ctx, silenceLimit(l.follow), c.Events, req, receive)
	})
}

// printAgentEvent prints one event of an agent, after the pending events of the history that precede it. The
// caller must hold l.mu.
func (l *eventList) printAgentEvent(r *adminv1.EventsResponse, skipHistoryEvents bool) error {
	event := view.EventOf(r)
	at := r.GetTime().AsTime()
	if skipHistoryEvents && l.firstHistory.Tells(event) {
		return nil // The history reports the same event.
	}
	if l.hasSince() && at.Before(l.firstHistory.Since) {
		return nil // The event is older than --since.
	}

	isDue := func(pending view.Event) bool { return !pending.Time.After(at) }
	if err := l.printPending(isDue); err != nil {
		return err
	}
	return l.app.printLine(event)
}

// flush prints all pending events.
func (l *eventList) flush() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.printPending(func(view.Event) bool { return true })
}

// printPending prints and removes pending events, oldest first, until isDue returns false. The caller must
// hold l.mu.
func (l *eventList) printPending(isDue func(view.Event) bool) error {
	for len(l.pending) > 0 && isDue(l.pending[0]) {
		if err := l.app.printLine(l.pending[0]); err != nil {
			return err
		}
		l.pending = l.pending[1:]
	}
	return nil
}
