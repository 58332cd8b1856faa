package harborsetup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// Harbor refuses to delete a webhook that has unfinished jobs. Its API can't stop the jobs of a single
// webhook, only all queued jobs, which would lose other people's events. So a removal disables its webhooks,
// and waits for their jobs to end.
const (
	// jobsTimeout limits that wait. The three attempts of a job take up to three minutes, and Harbor notices
	// the end of a job within 30 seconds.
	jobsTimeout = 4 * time.Minute
	// deletionPause is the time between two attempts to delete a webhook.
	deletionPause = 3 * time.Second
)

// hookRemoval is the state of the site's webhook in one project.
type hookRemoval struct {
	project harbor.Project
	// change is Removed once the webhook is deleted. Until then it is the result of disabling the webhook.
	change harbor.Change
	err    error // the error of the last attempt to delete the webhook
}

// isBusy reports whether Harbor has refused the deletion because of unfinished jobs.
func (r *hookRemoval) isBusy() bool {
	refusal, ok := errors.AsType[*harbor.Error](r.err)
	return ok && refusal.Status == http.StatusPreconditionFailed
}

// removeWebhooks deletes the site's webhook in all projects. A failure in one project does not stop the
// deletion in the others.
func (s *Setup) removeWebhooks(ctx context.Context) error {
	projects, err := s.harbor.Projects(ctx)
	if err != nil {
		return err
	}

	var removals []*hookRemoval
	for _, p := range projects {
		change := s.disableWebhook(ctx, p)
		removals = append(removals, &hookRemoval{project: p, change: change})
	}
	s.deleteWebhooks(ctx, removals)
	s.reportRemovals(removals)

	if err := context.Cause(ctx); err != nil {
		return err
	}
	for _, r := range removals {
		if r.err != nil {
			return removalError(r) // the other failures are only in the report
		}
	}
	return nil
}

// reportRemovals adds the result for each project to the report.
func (s *Setup) reportRemovals(removals []*hookRemoval) {
	for _, r := range removals {
		result := view.HarborProject{Project: r.project.Name, Change: string(r.change)}
		if r.err != nil {
			result.Error = r.err.Error()
		}
		s.report.Webhook.Projects = append(s.report.Webhook.Projects, result)
	}
}

// disableWebhook disables the site's webhook in a project, so that Harbor starts no more jobs for it. A
// failure is ignored, since the deletion may still succeed. For example, a Harbor that forbids private
// addresses refuses to disable a webhook with such an address.
func (s *Setup) disableWebhook(ctx context.Context, p harbor.Project) harbor.Change {
	if s.opts.DryRun {
		return harbor.Unchanged
	}
	change, err := s.harbor.DisableWebhook(ctx, p, s.webhook())
	if err != nil {
		return harbor.Unchanged
	}
	return change
}

// deleteWebhooks tries each deletion, and retries the webhooks with unfinished jobs for at most jobsTimeout.
// It gives up earlier if ctx ends. The results are in removals.
func (s *Setup) deleteWebhooks(ctx context.Context, removals []*hookRemoval) {
	busy := s.tryDeletions(ctx, removals)
	if len(busy) > 0 && s.opts.Waiting != nil {
		s.opts.Waiting(fmt.Sprintf("Harbor still has jobs for the webhook of project %s. Waiting for them, at most %.0f minutes.",
			busy[0].project.Name, jobsTimeout.Minutes()))
	}

	deadline := time.Now().Add(jobsTimeout)
	for len(busy) > 0 && time.Now().Before(deadline) {
		if err := wait.For(ctx, deletionPause); err != nil {
			return
		}
		busy = s.tryDeletions(ctx, busy)
	}
}

// tryDeletions tries each deletion once, and returns the removals that Harbor has refused because of
// unfinished jobs.
func (s *Setup) tryDeletions(ctx context.Context, removals []*hookRemoval) (busy []*hookRemoval) {
	for _, r := range removals {
		change, err := s.harbor.RemoveWebhook(ctx, r.project, s.webhook(), s.opts.DryRun)
		r.err = err
		// If nothing was deleted, the report must still show that the webhook was disabled.
		if change == harbor.Removed {
			r.change = change
		}
		if r.isBusy() {
			busy = append(busy, r)
		}
	}
	return busy
}

// removalError returns the error for a removal that has failed, with a hint for the user.
func removalError(r *hookRemoval) error {
	const retryHint = "Run the command again: it continues with the webhooks that are left."
	if r.isBusy() {
		return &advice.Error{
			What: "project " + r.project.Name + ": Harbor does not delete the webhook while it has unfinished jobs",
			Hint: "Check that Harbor's jobservice runs, and that its queue WEBHOOK is not paused.\n" + retryHint,
			Err:  r.err,
		}
	}
	return &advice.Error{What: "project " + r.project.Name + ": " + r.err.Error(), Hint: retryHint, Err: r.err}
}
