// Package notify sends the steps of rollouts, and the problems of a tree, to web services and chats. Its
// callers decide when there is something to report. This package decides which targets get it, and it queues
// and retries the notifications. DESIGN.md explains the reasons.
package notify

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/config"
)

// Values stores small values across restarts. ReadValue leaves v unchanged if the key is missing.
type Values interface {
	ReadValue(key string, v any) error
	WriteValue(key string, v any) error
}

// Targets sends notifications to the addresses under the configuration key notify. Each address is a target: a
// chat, which gets texts for people, or a web service, which gets CloudEvents. Each target has its own queue,
// and a notifier that sends it. Targets is safe for concurrent use.
type Targets struct {
	// group is the path of this agent's group.
	group string
	// pageURL is the address of the web page. It is empty if notifications have no links.
	pageURL   string
	notifiers []*notifier
}

// New returns the Targets of a configuration. It registers the metric, and loads the notifications that were
// still queued when the agent stopped. Nothing is sent until [Targets.Run] is called.
func New(
	cfg *config.Config, e *env.Env, values Values, logger *slog.Logger, metrics prometheus.Registerer,
) (*Targets, error) {
	notifiers, err := newNotifiers(e, cfg.Notify, logger, metrics)
	if err != nil {
		return nil, err
	}

	for _, n := range notifiers {
		var translationErr error
		if n.target.Language == "zh" {
			n.translations, translationErr = loadChineseTable()
		}
		queueErr := n.loadQueue(values)
		if err := errors.Join(translationErr, queueErr); err != nil {
			return nil, err
		}
	}
	return &Targets{group: cfg.Group, pageURL: cfg.HTTP.PageURL, notifiers: notifiers}, nil
}

// Run sends notifications until ctx ends, whether this agent leads or not.
func (t *Targets) Run(ctx context.Context) {
	var running sync.WaitGroup
	for _, n := range t.notifiers {
		running.Go(func() { n.Run(ctx) })
	}
	running.Wait()
}

// Step contains the two forms in which a step of a rollout is sent.
type Step struct {
	// Event has the ID of the rollout as its subject.
	Event Event
	// Message is empty if chats do not get the step.
	Message Message
}

// AddStep queues a step of a rollout for the targets that cover one of the rollout's groups.
//
// stepFor returns the step as the region with the given top group may see it, or nil if the step does not concern
// that region. top is empty for a target that covers all groups.
func (t *Targets) AddStep(groups []string, stepFor func(top string) *Step) {
	for _, n := range t.notifiers {
		if !n.subscribesToRollouts() || !n.coversAny(groups) {
			continue
		}
		if step := stepFor(n.target.Group); step != nil {
			event := t.withCommonFields(step.Event, rolloutPlace(step.Event.Subject))
			n.add(notice{event: event, message: step.Message.renderBeside(event.URL, n.translations)})
		}
	}
}

// EndTerm drops the queued steps that the next leader will send again. Call it when this agent stops leading.
func (t *Targets) EndTerm() {
	for _, n := range t.notifiers {
		n.dropStepsForNextLeader()
	}
}

// withCommonFields returns e with the fields that all events of this agent share, and with the link to a place on
// the web page.
func (t *Targets) withCommonFields(e Event, place string) Event {
	e.SpecVersion = "1.0"
	e.Source = "/fanout/" + t.group
	e.DataContentType = "application/json"
	e.URL = t.addressOf(place)
	return e
}

// subscribesToRollouts reports whether the target gets the steps of rollouts. It does so by default, if the
// configuration key notify.about is not set.
func (n *notifier) subscribesToRollouts() bool { return n.target.About != "problems" }

func (n *notifier) subscribesToProblems() bool {
	return n.target.About == "problems" || n.target.About == "all"
}

// covers reports whether a group is in the target's region. A target without a group covers all groups.
func (n *notifier) covers(group string) bool {
	return n.target.Group == "" || grouppath.Within(group, n.target.Group)
}

// coversAny reports whether one of groups is in the target's region. A target without a group covers even an
// empty list.
func (n *notifier) coversAny(groups []string) bool {
	return n.target.Group == "" || slices.ContainsFunc(groups, n.covers)
}
