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

// documentSource requests documents from the agent, and passes each of them to show.
type documentSource func(ctx context.Context, c *client.Client, show func(document) error) error

// streamDocuments connects to the agent, and prints the documents of source, once or as a watch.
func (a *app) streamDocuments(ctx context.Context, watch bool, source documentSource) error {
	if watch {
		return a.watchDocuments(ctx, source)
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return source(ctx, c, a.print) })
}

// watchDocuments displays the documents of source, which replace each other on a terminal. It runs source again
// whenever the connection is lost.
func (a *app) watchDocuments(ctx context.Context, source documentSource) error {
	everResponded := false
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		output := a.newDisplay()
		respondedToAttempt := false // retryOnDisconnect reads it, and clears it before each attempt.
		show := func(doc document) error {
			respondedToAttempt = true
			everResponded = true
			return output.show(doc)
		}
		attempt := func(ctx context.Context) error { return source(ctx, c, show) }
		return a.retryOnDisconnect(ctx, c, &respondedToAttempt, output.note, attempt)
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
