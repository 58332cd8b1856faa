package tree

import (
	"context"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/transport/known"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// watchFallbackSetting copies the key fallback of the Group documents to the book of addresses, until ctx ends. So it
// also applies while the member has no catalog.
func (n *Node) watchFallbackSetting(ctx context.Context) {
	if !groupconfig.HasGrandparent(n.cfg.Group) {
		return
	}
	changed, stop := n.Watch()
	defer stop()
	var seen *catalogv1.Access // the table has the documents
	for {
		if snap := n.Catalog(); snap.Access() != seen {
			seen = snap.Access()
			enabled := groupconfig.Fallback(snap.GroupConfigs(), n.cfg.Group)
			n.known.EnableFallback(enabled)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// fallbackParents returns the configured fallback parents, or else those that a Group document lets this site use.
func (n *Node) fallbackParents() []string {
	if len(n.cfg.FallbackParents) > 0 {
		return n.cfg.FallbackParents
	}
	return n.known.Addresses(known.Fallback).Learned
}
