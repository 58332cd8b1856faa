package tree

import (
	"context"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/transport/known"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A fallback parent is a group further up, to which this group attaches while its own parent does not answer. Its
// addresses are either configured, or learned from other agents. Learned addresses are used only if headquarters
// allows that, with the key "fallback" in its Group documents (the settings that it has for groups).

// watchFallbackSetting copies the key "fallback" to the file of known addresses whenever it may have changed, so
// that it also applies while this member has no catalog. It returns when ctx ends, or at once if the group's parent
// has no group above it.
func (n *Node) watchFallbackSetting(ctx context.Context) {
	if !groupconfig.HasGrandparent(n.cfg.Group) {
		return
	}

	changed, stop := n.Watch()
	defer stop()

	// The Group documents are part of the access table, so they can only change together with it.
	var seen *catalogv1.Access
	for {
		if snap := n.Catalog(); snap.Access() != seen {
			seen = snap.Access()
			enabled := groupconfig.AllowsFallback(snap.GroupConfigs(), n.cfg.Group)
			n.known.EnableFallback(enabled)
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// fallbackParents returns the addresses of the configured fallback parents. If there are none, it returns the
// learned addresses that a Group document lets this site use.
func (n *Node) fallbackParents() []string {
	if len(n.cfg.FallbackParents) > 0 {
		return n.cfg.FallbackParents
	}
	return n.known.Addresses(known.Fallback).Learned
}
