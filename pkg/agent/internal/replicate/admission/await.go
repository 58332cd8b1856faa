package admission

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// This file is for commands. Unlike a worker, a command waits for the verdict, and does not accept a refusal from before
// it began, since its pipeline may just have signed the image.

// Members reaches the other members of headquarters.
type Members struct {
	// Registries returns the members of each separate registry.
	Registries func() [][]string
	// Sharing returns the members whose registries work, and use the same storage as this member's.
	Sharing func() []string
	// Ask sends a request to a member on behalf of a user, and returns its first answer.
	Ask func(ctx context.Context, site, user string, req *adminv1.PublishRequest) (*adminv1.PublishResponse, error)
}

const (
	// answerTime is the time before its deadline at which a call stops to wait, so that its caller learns the reason.
	answerTime = time.Second
	// maxRepeatDelay is the longest time between two calls of one command.
	maxRepeatDelay = 5 * time.Second
)

// commandKey identifies a user's wait for the verdicts on an image.
type commandKey struct{ user, repository, digest string }

// unfinishedCommand is a command that waits for a verdict in several calls.
type unfinishedCommand struct{ began, lastCallEnded time.Time }

// AwaitIfMissing handles the error of an attempt to publish for a command that began at the time since. If the attempt lacked
// a verdict, it calls Await, and returns causes.ErrChanged to ask for another attempt if that succeeds. It returns
// other errors as they are.
func (c *Checker) AwaitIfMissing(ctx context.Context, err error, since time.Time, user string) error {
	missing, ok := errors.AsType[*MissingError](err)
	if !ok {
		return err
	}
	if err := c.Await(ctx, missing.Request, since, user); err != nil {
		return err
	}
	return causes.ErrChanged
}

// Await is like AwaitHere, but also asks the other registries of headquarters, since the image or its signature may be
// in only one of them. It returns the first error that is about the image, and not about a registry that lacks it.
//
// A client repeats its call while a verifier runs. Such a call continues the command of the one before it. Otherwise
// each call would discard the refusals of the last one, and a slow verifier would never give its answer.
func (c *Checker) Await(ctx context.Context, req Request, since time.Time, user string) error {
	key := commandKey{user: user, repository: req.Ref.Repository, digest: req.Digest}
	if earlier, ok := c.unfinished.Get(key); ok && since.Sub(earlier.lastCallEnded) < maxRepeatDelay {
		since = earlier.began
	}

	err := c.awaitAtAll(ctx, req, since, user)
	if IsRunning(err) {
		c.unfinished.Add(key, unfinishedCommand{began: since, lastCallEnded: time.Now()})
	} else {
		c.unfinished.Remove(key)
	}
	return err
}

// awaitAtAll asks each registry in turn, until one of them admits the image or is still checking it.
func (c *Checker) awaitAtAll(ctx context.Context, req Request, since time.Time, user string) error {
	var firstErr error
	for _, sites := range c.registriesOwnFirst() {
		err := c.awaitAtAny(ctx, sites, req, since, user)
		if err == nil || IsRunning(err) {
			return err
		}
		if firstErr == nil || status.Code(firstErr) == codes.NotFound {
			firstErr = err
		}
	}
	return firstErr
}

// registriesOwnFirst returns the members of each registry. This site comes first, even if it is a witness.
func (c *Checker) registriesOwnFirst() [][]string {
	registries := [][]string{{c.Config.Site}}
	for _, sites := range c.Members.Registries() {
		i := slices.Index(sites, c.Config.Site)
		if i < 0 {
			registries = append(registries, sites)
			continue
		}
		registries[0] = slices.Concat(registries[0], sites[:i], sites[i+1:])
	}
	return registries
}

// awaitAtAny asks the members of one registry in turn, until one of them gives a verdict.
func (c *Checker) awaitAtAny(ctx context.Context, sites []string, req Request, since time.Time, user string) (err error) {
	for _, site := range sites {
		if site == c.Config.Site {
			err = c.AwaitHere(ctx, req, since)
		} else {
			err = c.askMember(ctx, site, user, req, since)
		}

		if err == nil || IsRunning(err) || IsRefusal(err) {
			return err
		}
	}
	return err
}

// AwaitHere is like Check, but waits for the verifiers. It accepts only the refusal of a run that started after the
// time since. Shortly before ctx ends, it returns a *causes.VerdictError with the state Running.
func (c *Checker) AwaitHere(ctx context.Context, req Request, since time.Time) error {
	waitCtx := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		waitCtx, cancel = context.WithDeadline(ctx, deadline.Add(-min(answerTime, time.Until(deadline)/5)))
		defer cancel()
	}

	return c.admit(ctx, req, func(name string) error { return c.awaitVerifier(waitCtx, req, name, since) })
}

// awaitVerifier waits for the verdict of one verifier.
func (c *Checker) awaitVerifier(ctx context.Context, req Request, name string, since time.Time) error {
	predatesCommand := func(k *check) bool { return k.startedAt.Before(since) }
	for {
		done, err := c.poll(req, name, predatesCommand)
		if !IsRunning(err) {
			return err
		}

		// done is nil if the queue of runs was full.
		select {
		case <-done:
		case <-time.After(minRetry):
		case <-ctx.Done():
			return err
		}
	}
}

// IsRefusal reports whether an error of this member or of another one means that a verifier refuses an image.
func IsRefusal(err error) bool {
	if verdict, ok := errors.AsType[*causes.VerdictError](err); ok {
		return verdict.State == causes.Refused
	}
	return route.HasCause(err, causes.IsVerifierRefusal)
}

// IsRunning is like IsRefusal for a verifier that has not finished.
func IsRunning(err error) bool {
	if verdict, ok := errors.AsType[*causes.VerdictError](err); ok {
		return verdict.State == causes.Running
	}
	return route.HasCause(err, causes.IsVerifierRunning)
}
