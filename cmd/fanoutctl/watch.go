package main

import (
	"context"
	"errors"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
)

// partialAnswerError returns an error if the agent's group has no leader, so that the output covers only that
// agent. For a watch it returns nil, because the watch continues until there is a leader again.
func partialAnswerError(watch bool, noLeaderReason string) error {
	if watch {
		return nil
	}
	return client.PartialAnswerError(noLeaderReason)
}

// streamDocuments connects to the agent, and runs call with a function that prints a document. If watch is true, the
// documents replace each other on a terminal, and call is run again whenever the connection is lost.
func (a *app) streamDocuments(
	ctx context.Context, watch bool, call func(context.Context, *client.Client, func(document) error) error,
) error {
	if !watch {
		return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return call(ctx, c, a.print) })
	}

	// responded covers only the current attempt, because retryOnDisconnect resets it. everResponded covers all
	// attempts.
	responded := false
	everResponded := false
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		output := a.newDisplay()
		return a.retryOnDisconnect(ctx, c, &responded, output.note, func(ctx context.Context) error {
			return call(ctx, c, func(doc document) error {
				responded = true
				everResponded = true
				return output.show(doc)
			})
		})
	})

	if everResponded && errors.Is(err, errTimeout) {
		return nil // A timeout is the normal end of a watch.
	}
	return err
}

// silenceLimit returns how long the agent may take to send the next message. It returns 0, meaning no limit,
// for a watch, because nothing may change for a long time.
func silenceLimit(watch bool) time.Duration {
	if watch {
		return 0
	}
	return client.ResponseTimeout
}
