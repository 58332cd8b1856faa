package projects

import (
	"context"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// WatchExternalURL regularly asks a Harbor of headquarters for the address that it gives to its users, until
// ctx ends. The group stores the address for "fanoutctl mirror".
func (w *Watcher) WatchExternalURL(ctx context.Context) {
	client, err := w.Harbor()
	if client == nil || err != nil || !w.Config.Headquarters() {
		return // if there is an error, the checks of the registry report it
	}

	var pause time.Duration
	for wait.Sleep(ctx, pause) {
		pause = w.updateExternalURL(ctx, client)
	}
}

// updateExternalURL asks Harbor for its address, and stores it. It returns the pause before the next attempt.
func (w *Watcher) updateExternalURL(ctx context.Context, client *harbor.Client) (pause time.Duration) {
	if isFailing := w.Checks.State().Err != nil; isFailing {
		return outagePoll
	}

	address, err := externalURL(ctx, client)
	if err != nil {
		// The last address stays stored. "fanoutctl mirror" warns if there is none.
		w.Logger.Debug("Harbor does not report its external URL", "error", err)
		return retryAfter
	}
	w.Node.SetExternalURL(address)
	return checkInterval
}

// externalURL returns Harbor's external_url as SCHEME://HOST[:PORT]. Any account that can log in may read it.
func externalURL(ctx context.Context, client *harbor.Client) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	address, err := client.ExternalURL(ctx)
	if err != nil {
		return "", err
	}
	if !hosts.Valid(hosts.OfURL(address)) {
		return "", fmt.Errorf("%.100q has no valid host", address)
	}
	return harbor.CleanURL(address)
}
