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
wait for the content instead of the tag. docs/release/pipelines.md has complete jobs.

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

If a policy requires a verifier, the command fails unless that verifier admits the image. With
--wait, it waits until it does, for example for a signature. With --admit, an admin admits one digest
in place of all verifiers, and the audit log keeps the reason. See docs/release/trusted-images.md.

If TRACEPARENT is set, for example by a CI pipeline, the publish is recorded as part of that
trace.

Exit codes with --wait and --timeout: 5 if delivery was still in progress at the timeout, 3 if all
remaining sites had failed (fanout retries them until they succeed). The images stay published in
both cases.`

func (a *app) publishCommand() *cobra.Command {
	var wait, urgent bool
	var admitReason string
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

			admits := cmd.Flags().Changed("admit")
			if admits && namesNoRefs {
				return wrongUsage("--admit can't be combined with --existing or --file", "Name one image as REPOSITORY:TAG@DIGEST.")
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

			refs, err := a.parsePublishArgs(args, pins)
			if err != nil {
				return err
			}
			if admits {
				if err := a.admit(cmd.Context(), refs, admitReason); err != nil {
					return err
				}
			}
			return a.publish(cmd.Context(), refs, options)
		},
	}

	cmd.Flags().BoolVar(&wait, "wait", false, "return when every site has the image")
	cmd.Flags().StringVar(&admitReason, "admit", "", "publish REF@DIGEST without the verdicts that policies require, for this `REASON`")
	addUrgentFlag(cmd, &urgent)
	existing.add(cmd)
	pins.add(cmd)
	goals.add(cmd)
	return cmd
}

// parsePublishArgs returns the distinct refs in args. It warns of each tag that --for ignores.
func (a *app) parsePublishArgs(args []string, pins pinFlags) (refs []string, _ error) {
	for _, arg := range args {
		ref, err := parseRef(arg)
		if err != nil {
			return nil, err
		}
		if pins.period > 0 && hasTagAndDigest(ref) {
			fmt.Fprintf(a.stderr, "%s: --for pins the digest; the tag is not published.\n", ref)
		}
		if !slices.Contains(refs, ref) {
			refs = append(refs, ref)
		}
	}
	return refs, nil
}

// publish publishes the refs, and prints their results. options is the template for the request of each ref.
// The returned error covers all refs, and has the exit code.
func (a *app) publish(ctx context.Context, refs []string, options *adminv1.PublishRequest) error {
	var results []publishResult
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
		if err := checkGoal(ctx, c, options.GetGoal()); err != nil {
			return err
		}
		results, err = a.publishConcurrently(ctx, c, refs, options)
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
	return publishVerdict(refs, results, options.GetWait())
}

// publishConcurrently runs a refPublisher for each ref, and prints the results in the order of refs. The error
// of a ref is part of its result, so the returned error is one from printing.
func (a *app) publishConcurrently(
	ctx context.Context, c *client.Client, refs []string, options *adminv1.PublishRequest,
) ([]publishResult, error) {
	results := make([]publishResult, len(refs))
	progress := a.newProgress(refs, options.GetWait())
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
		// If ctx has ended, the ref gets no slot. It still runs, so that its result records that error.
		releasePublishSlot := func() {}
		if err := publishSlots.acquire(ctx); err == nil {
			releasePublishSlot = sync.OnceFunc(publishSlots.release)
		}

		publisher := &refPublisher{
			app:                a,
			client:             c,
			req:                publishRequestFor(ref, options),
			progress:           progress,
			index:              i,
			releasePublishSlot: releasePublishSlot,
			watchSlots:         watchSlots,
		}
		group.Go(func() error {
			defer releasePublishSlot()
			results[i] = publisher.run(ctx)
			if progress.hasBars() {
				return nil // The bars occupy the terminal until all refs are done.
			}
			return emitter.markReady(i)
		})
	}
	printErr := group.Wait()
	progress.close()

	// The terminal is free now, so print the warnings and the remaining results.
	for i, ref := range refs {
		last := results[i].lastResponse
		if options.GetUrgent() && reportsPublished(last) && !isUrgent(last) {
			a.warnNotUrgent(ref)
		}
		if printErr == nil {
			printErr = emitter.markReady(i)
		}
	}
	return results, printErr
}

// publishRequestFor returns a copy of options that names ref.
func publishRequestFor(ref string, options *adminv1.PublishRequest) *adminv1.PublishRequest {
	req := proto.CloneOf(options)
	req.Ref = ref

	// The text REPOSITORY:TAG@DIGEST has two meanings. In Ref, it pins the digest, which only --for asks for. In
	// ExactRef, it publishes the tag if the tag has that digest.
	if hasTagAndDigest(ref) && req.GetPinFor() == nil {
		req.Ref = ""
		req.ExactRef = ref
	}
	return req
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

// errNoWatchSlot is a signal within refPublisher, which the user never sees. It ends the stream of a published ref
// when maxWatchedRefs refs are watched already. The stream is opened again when a slot is free.
var errNoWatchSlot = errors.New("too many refs are followed")

// refPublisher publishes one ref, and watches its progress until the agent reports that it is done.
//
// With --wait, it reconnects and continues if the connection is lost after the agent's first response. That is safe
// because publishing the same ref again is harmless.
type refPublisher struct {
	app      *app
	client   *client.Client
	req      *adminv1.PublishRequest
	progress *progress
	index    int // identifies the ref in progress

	releasePublishSlot func() // lets the next ref start; it may be called more than once
	watchSlots         semaphore
	holdsWatchSlot     bool

	// mayReconnect tells retryOnDisconnect that the wait for a verdict or for the sites has begun, and may be resumed.
	mayReconnect bool
	lastResponse *adminv1.PublishResponse
}

// run does the work, and returns its result.
func (p *refPublisher) run(ctx context.Context) publishResult {
	streamCtx := ctx
	if deadline, ok := ctx.Deadline(); ok && p.req.GetWait() {
		// End the wait early, so that there is time left to ask which sites lack the ref. Reserve a fifth of
		// the remaining time for that, but at most maxReservedTime.
		remaining := time.Until(deadline)
		reserved := min(remaining/5, maxReservedTime)
		var cancel context.CancelFunc
		streamCtx, cancel = context.WithTimeoutCause(ctx, remaining-reserved, errTimeout)
		defer cancel()
	}
	defer func() {
		if p.holdsWatchSlot {
			p.watchSlots.release()
		}
	}()

	err := p.app.retryOnDisconnect(streamCtx, p.client, &p.mayReconnect, p.announce, p.attempt)
	result := publishResult{lastResponse: p.lastResponse, err: explainError(streamCtx, p.client, err)}
	if p.req.GetWait() && reportsPublished(p.lastResponse) {
		result.addSiteStates(ctx, p.client, p.ref(), p.req.GetGoal())
	}
	return result
}

func (p *refPublisher) ref() string { return cmp.Or(p.req.GetRef(), p.req.GetExactRef()) }

func (p *refPublisher) announce(text string) { p.progress.announce(p.index, text) }

// attempt calls the agent. If the ref was published but no watch slot was free, it waits for a slot and calls
// again.
func (p *refPublisher) attempt(ctx context.Context) error {
	err := p.callAgent(ctx)
	if errors.Is(err, errNoWatchSlot) {
		if err := p.watchSlots.acquire(ctx); err != nil {
			return err
		}
		p.holdsWatchSlot = true
		err = p.callAgent(ctx)
	}

	// An older agent ignores ExactRef, so it rejects the request for having no ref.
	if p.req.GetExactRef() != "" && status.Code(err) == codes.InvalidArgument {
		return &advice.Error{
			What: fmt.Sprintf("the agent at %s is too old to publish a tag with its digest", p.client.Server()),
			Hint: "Upgrade all agents of headquarters. Or write REPOSITORY:TAG to publish the tag, or REPOSITORY@DIGEST to pin the image.",
		}
	}
	if err != nil {
		return err
	}
	if !p.lastResponse.GetDone() {
		return errors.New("the agent closed the connection before the publish was complete; to see its state, run: fanoutctl where " + p.ref())
	}
	return nil
}

func (p *refPublisher) callAgent(ctx context.Context) error {
	const noTimeout = 0
	return client.ReceiveEach(p.app.withTrace(ctx), noTimeout, p.client.Publish, p.req, p.handleResponse)
}

func (p *refPublisher) handleResponse(resp *adminv1.PublishResponse) error {
	p.lastResponse = resp
	p.mayReconnect = p.req.GetWait()
	p.progress.update(p.index, resp)
	p.nameAwaitedImage(resp)
	if !reportsPublished(resp) {
		return nil
	}

	// Resumed tells the agent that the ref is published, so that a repeated call only continues to wait. The
	// client keeps the request, so the flag also applies when it fails over to another member.
	p.req.Resumed = true
	if resp.GetDone() {
		return nil
	}

	// An agent that supports goals sets SitesWanted, so 0 means that the agent ignores the goal.
	ignoresGoal := p.req.GetGoal() != nil && resp.GetSitesWanted() == 0
	if p.req.GetWait() && ignoresGoal {
		p.announce("an agent of headquarters is too old to wait for fewer sites, so it waits for all; upgrade it")
	}
	return p.switchToWatchSlot()
}

// nameAwaitedImage adds the digest to the request for as long as its image waits for a verdict. After a broken
// connection, the success of another image must not end that wait.
func (p *refPublisher) nameAwaitedImage(resp *adminv1.PublishResponse) {
	if hasUsersDigest := p.req.GetRef() == ""; hasUsersDigest {
		return
	}

	if reportsPublished(resp) {
		p.req.ExactRef = ""
	} else if resp.GetDigest() != "" {
		p.req.ExactRef = resp.GetRef() + "@" + resp.GetDigest()
	}
}

// switchToWatchSlot exchanges the publish slot for a watch slot, unless that has happened already. It returns
// errNoWatchSlot if none is free.
func (p *refPublisher) switchToWatchSlot() error {
	if p.holdsWatchSlot {
		return nil
	}
	p.releasePublishSlot()
	if !p.watchSlots.tryAcquire() {
		return errNoWatchSlot
	}
	p.holdsWatchSlot = true
	return nil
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
		current := o.next
		o.next++ // A result whose output fails is not emitted again.
		if err := o.emit(current); err != nil {
			return err
		}
	}
	return nil
}
