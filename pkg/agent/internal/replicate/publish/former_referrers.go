package publish

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// FormerReferrers returns the referrers, such as signatures, that this registry has for an earlier image of a
// tag. It fails unless the registry has the image, and can serve every referrer that it lists. The agent
// passes this method to the tree as tree.Config.Referrers.
func (p *Publisher) FormerReferrers(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error) {
	if p.Registry == nil {
		return nil, errors.New("a witness has no registry")
	}

	_, closure, err := p.Content.ReadClosure(ctx, ref.Repository, digest)
	if err != nil {
		return nil, err
	}
	// nil means that no referrers are known in advance.
	referrers, err := p.FindReferrers(ctx, ref, closure.Manifests, nil, catalog.MaxReferrers)
	if err != nil {
		return nil, err
	}
	if referrers.isPartial || len(referrers.Found) < len(referrers.Listed) {
		return nil, fmt.Errorf("some referrers of %s can't be read", digest)
	}

	// The manifests may have come from the cache, so check that the registry still has the image. For a lost
	// image, the registry's empty list of referrers would be mistaken for a complete answer.
	if _, err := p.Registry.Resolve(ctx, ref.Repository, digest); err != nil {
		return nil, err
	}
	return referrers.Found, nil
}
