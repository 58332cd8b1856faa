package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// For each ref, "publish" opens one stream to the agent, which reports up to three stages:
//
//  1. The ref is published. From then on, the responses have a revision above 0.
//  2. Enough registries at headquarters have the image (publish.copies). These are its copies.
//  3. With --wait, all sites have the image. Flags such as --min set a goal, which lets fewer sites suffice.
//
// Two semaphores limit the streams. A ref needs a publish slot until it is published, and a watch slot afterwards.

const (
	// maxConcurrentPublishes is the maximum number of refs that are being published at the same time.
	maxConcurrentPublishes = 4
	// maxWatchedRefs is the maximum number of published refs whose delivery the command watches at the same
	// time. The limit does not delay the delivery of the other refs.
	maxWatchedRefs = 64
	// maxReservedTime is the maximum part of --timeout that is kept for asking which sites lack a ref.
	maxReservedTime = 2 * time.Second
)

const publishHelp = `Publish the image that the registry at headquarters has for each REF (REPOSITORY:TAG). The command
returns when enough registries at headquarters have the image (publish.copies); fanout then
delivers it to all other sites. With --wait, the command returns when every site has it. JSON output
then includes a delivery receipt: the digest and state at each site at the time in asOf. The wait
covers the signatures and other referrers that headquarters' registries had when the command began.

To wait for fewer sites, add --group, --min or --skip-offline. The output names the sites that were
left out; they still get the image. With both --skip-offline and --min, all sites that are online
must have the image, and they must be at least that many. In a staged repository, add --staged to
wait for the content instead of the tag. docs/pipelines.md has complete jobs.

With --skip-offline, a site below that keeps the whole image counts as a copy in place of an offline
registry of headquarters. The output names it. If there is no such site, the exit code is 1.

Progress is written to stderr and results to stdout, in the order of the arguments. JSON output
has one line for each ref.

With --existing, publish images that were in headquarters' registries before fanout was installed:
all of them, or those in repositories that match a PATTERN (see publish.repositories). If the
command is interrupted, run it again to continue.

REPOSITORY:TAG@DIGEST publishes the tag only if it has that digest, and fails if another push
replaces it meanwhile. With --for or --file, it pins the digest instead.

A REF of the form REPOSITORY@DIGEST pins that image: every site keeps it, whatever happens to its
tags, until you unpublish it or the time of --for has passed. With --file, pin the image IDs that
kubectl prints, in each repository that has the digest and that you may publish. Foreign images are
reported and skipped. If an image fails, the others are still pinned, and the exit code is 1.

If TRACEPARENT is set, for example by a CI pipeline, the publish is recorded as part of that
trace.

Exit codes with --wait and --timeout: 5 if delivery was still in progress at the timeout, 3 if all
remaining sites had failed (fanout retries them until they succeed). The images stay published in
both cases.`

func (a *app) publishCommand() *cobra.Command {
	var wait, urgent bool
	var existing existingFlags
	var pins pinFlags
	var goals goalFlags
	checkRefs := argsBetween(1, unlimitedArgs, "at least one REF, or --existing")

	cmd := &cobra.Command{
		Use:   "publish REF… | --existing [PATTERN…]",
		Short: "Publish images to all sites",
		Long:  publishHelp,
		Example: `  fanoutctl publish team/app:1.4
  fanoutctl publish team/app:1.4 team/web:2.0 --wait --timeout 30m
  fanoutctl publish team/app:1.4 --wait --skip-offline --min 95%
  fanoutctl publish prod/web:2.0 --wait --staged --group 'hq/guangdong/**'
  fanoutctl publish team/app:1.4.1 --urgent
  fanoutctl publish team/app:1.4 -o json | jq -r .digest
  kubectl get pods -A -o jsonpath='{..imageID}' | fanoutctl publish -f - --for 30d
  fanoutctl publish --existing --dry-run
  fanoutctl publish --existing 'team/**' --wait`,
		Args:              pins.wrapArgsCheck(existing.wrapArgsCheck(checkRefs)),
		ValidArgsFunction: a.completeRefs(unlimitedArgs),
		RunE: func(cmd *cobra.Command, args []string) error {
			namesNoRefs := existing.enabled || pins.file != ""
			if urgent && namesNoRefs {
				return wrongUsage("--urgent can't be combined with --existing or --file", "Name each urgent image as a REF.")
			}

			goal, err := goals.parse(cmd, wait)
			if err != nil {
				return err
			}
			options := &adminv1.PublishRequest{Wait: wait, Goal: goal, PinFor: pins.duration(), Urgent: urgent}

			if existing.enabled {
				return a.publishExisting(cmd.Context(), args, existing.dryRun, options)
			}
			if pins.file != "" {
				return a.pinFile(cmd.Context(), &pins)
			}

			var refs []string
			for _, arg := range args {
				ref, err := parseRef(arg)
				if err != nil {
					return err
				}
				if pins.period > 0 && hasTagAndDigest(ref) {
					fmt.Fprintf(a.stderr, "%s: --for pins the digest; the tag is not published.\n", ref)
				}
				if !slices.Contains(refs, ref) {
					refs = append(refs, ref)
				}
			}
			return a.publish(cmd.Context(), refs, options)
		},
	}

	cmd.Flags().BoolVar(&wait, "wait", false, "return when every site has the image")
	addUrgentFlag(cmd, &urgent)
	existing.add(cmd)
	pins.add(cmd)
	goals.add(cmd)
	return cmd
}

// publish publishes the refs concurrently, and prints their results in the order of refs. options is the
// template for the request of each ref. The returned error covers all refs, and has the exit code.
func (a *app) publish(ctx context.Context, refs []string, options *adminv1.PublishRequest) error {
	results := make([]publishResult, len(refs))
	wait := options.GetWait()

	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := checkGoal(ctx, c, options.GetGoal()); err != nil {
			return err
		}

		progress := a.newProgress(refs, wait)
		emitter := &orderedEmitter{
			ready: make([]bool, len(refs)),
			emit: func(i int) error {
				notes := progress.finish(i, results[i].lastResponse.GetMessage())
				return a.printPublished(refs[i], results[i], notes)
			},
		}

		var group errgroup.Group
		publishSlots := make(semaphore, maxConcurrentPublishes)
		watchSlots := make(semaphore, maxWatchedRefs)
		for i, ref := range refs {
			// Take a publish slot. publishOne releases it as soon as the ref is published, so that the next
			// ref can start. If acquire fails, ctx has ended. publishOne is then still called, so that it
			// records that error as the ref's result.
			releasePublishSlot := func() {}
			if err := publishSlots.acquire(ctx); err == nil {
				releasePublishSlot = sync.OnceFunc(publishSlots.release)
			}

			group.Go(func() error {
				defer releasePublishSlot()

				req := proto.CloneOf(options)
				req.Ref = ref

				// The text REPOSITORY:TAG@DIGEST has two meanings. In Ref, it pins the digest, which only --for
				// asks for. In ExactRef, it publishes the tag if the tag has that digest.
				if hasTagAndDigest(ref) && req.GetPinFor() == nil {
					req.Ref = ""
					req.ExactRef = ref
				}

				update := func(resp *adminv1.PublishResponse) { progress.update(i, resp) }
				note := func(text string) { progress.announce(i, text) }
				results[i] = a.publishOne(ctx, c, req, releasePublishSlot, watchSlots, update, note)
				if progress.board != nil {
					return nil // The progress bars occupy the terminal until all refs are done.
				}
				return emitter.markReady(i)
			})
		}

		err := group.Wait()
		progress.close()

		// The terminal is free now, so print the remaining results. Also warn about each ref that was
		// published without the urgency that --urgent asked for.
		for i := range refs {
			last := results[i].lastResponse
			if options.GetUrgent() && reportsPublished(last) && !isUrgent(last) {
				a.warnNotUrgent(refs[i])
			}
			if err == nil {
				err = emitter.markReady(i)
			}
		}
		return err
	})
	if err != nil {
		return err
	}

	if ctx.Err() != nil {
		isPublished := func(result publishResult) bool { return reportsPublished(result.lastResponse) }
		if slices.ContainsFunc(results, isPublished) {
			fmt.Fprintln(a.stderr, "Published images are still delivered to all sites.")
		}
		return ctx.Err()
	}
	return publishVerdict(refs, results, wait)
}

// semaphore limits how many goroutines do something at the same time. Its capacity is the number of slots.
type semaphore chan struct{}

// acquire waits for a free slot and takes it. It returns the cause of ctx if ctx ends first.
func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// tryAcquire takes a slot if one is free, and reports whether it did.
func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// release frees a slot that was acquired.
func (s semaphore) release() { <-s }

// errNoWatchSlot is a signal within publishOne, which the user never sees. It ends the stream of a published ref
// when maxWatchedRefs refs are watched already. The stream is opened again when a slot is free.
var errNoWatchSlot = errors.New("too many refs are followed")

// publishOne publishes one ref, and watches its progress until the agent reports that it is done.
//
// If the agent has more to report after the ref is published, publishOne calls releasePublishSlot, and needs a
// slot of watchSlots to continue. It calls update with each response, and note with messages for the user.
//
// With --wait, it reconnects and continues if the connection is lost after the ref was published. That is safe because
// publishing the same ref again is harmless.
func (a *app) publishOne(
	ctx context.Context, c *client.Client, req *adminv1.PublishRequest,
	releasePublishSlot func(), watchSlots semaphore,
	update func(*adminv1.PublishResponse), note func(string),
) (result publishResult) {
	outerCtx := ctx
	ref := cmp.Or(req.GetRef(), req.GetExactRef())
	wait := req.GetWait()
	if deadline, ok := ctx.Deadline(); ok && wait {
		// End the wait early, so that there is time left to ask which sites lack the ref. Reserve a fifth of
		// the remaining time for that, but at most maxReservedTime.
		remaining := time.Until(deadline)
		reserved := min(remaining/5, maxReservedTime)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, remaining-reserved, errTimeout)
		defer cancel()
	}

	// retryOnDisconnect reconnects only after mayRetry has been set, which happens with --wait when the ref is
	// published.
	mayRetry := false
	holdsWatchSlot := false
	defer func() {
		if holdsWatchSlot {
			watchSlots.release()
		}
	}()

	callPublish := func(ctx context.Context) error {
		const noTimeout = 0
		return client.ReceiveEach(a.withTrace(ctx), noTimeout, c.Publish, req, func(resp *adminv1.PublishResponse) error {
			mayRetry = wait && reportsPublished(resp)
			result.lastResponse = resp
			if reportsPublished(resp) {
				// Resumed tells the agent that the ref is published, so that a repeated call only continues to
				// wait. The client keeps req, so the flag also applies when it fails over to another member.
				req.Resumed = true
			}
			update(resp)

			// An agent that supports goals sets SitesWanted, so 0 means that the agent ignores the goal.
			ignoresGoal := req.GetGoal() != nil && resp.GetSitesWanted() == 0
			if mayRetry && ignoresGoal && !resp.GetDone() {
				note("an agent of headquarters is too old to wait for fewer sites, so it waits for all; upgrade it")
			}

			// A ref needs a watch slot only between its publication and its last response, and takes the slot
			// only once.
			if !reportsPublished(resp) || resp.GetDone() || holdsWatchSlot {
				return nil
			}

			// The ref is published, and the rest of the stream only reports its progress.
			releasePublishSlot()
			holdsWatchSlot = watchSlots.tryAcquire()
			if !holdsWatchSlot {
				return errNoWatchSlot
			}
			return nil
		})
	}

	// attempt calls the agent. If the ref was published but no slot was free, it waits for a slot and calls
	// again.
	attempt := func(ctx context.Context) error {
		err := callPublish(ctx)
		if errors.Is(err, errNoWatchSlot) {
			if err := watchSlots.acquire(ctx); err != nil {
				return err
			}
			holdsWatchSlot = true
			err = callPublish(ctx)
		}

		// An older agent ignores ExactRef, so it rejects the request for having no ref.
		if req.GetExactRef() != "" && status.Code(err) == codes.InvalidArgument {
			return &advice.Error{
				What: fmt.Sprintf("the agent at %s is too old to publish a tag with its digest", c.Server()),
				Hint: "Upgrade all agents of headquarters. Or write REPOSITORY:TAG to publish the tag, or REPOSITORY@DIGEST to pin the image.",
			}
		}
		if err == nil && !result.lastResponse.GetDone() {
			err = errors.New("the agent closed the connection before the publish was complete; to see its state, run: fanoutctl where " + ref)
		}
		return err
	}

	err := a.retryOnDisconnect(ctx, c, &mayRetry, note, attempt)
	result.err = explainError(ctx, c, err)
	if wait && reportsPublished(result.lastResponse) {
		result.addSiteStates(outerCtx, c, ref, req.GetGoal())
	}
	return result
}

// orderedEmitter emits numbered results in order, each as soon as it and all earlier ones are ready. It is safe for
// concurrent use.
type orderedEmitter struct {
	// emit outputs the result with the given index. It is called with mu held.
	emit func(int) error

	mu    sync.Mutex
	ready []bool
	// next is the index of the first result that was not emitted yet.
	next int
}

// markReady marks result i as ready, and emits the results whose turn has come. No result is emitted twice,
// even if it is marked again.
func (o *orderedEmitter) markReady(i int) error {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.ready[i] = true
	for o.next < len(o.ready) && o.ready[o.next] {
		o.next++
		if err := o.emit(o.next - 1); err != nil {
			return err
		}
	}
	return nil
}
