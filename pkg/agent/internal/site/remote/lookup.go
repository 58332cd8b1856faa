package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// LookupTimeout is the timeout for looking up a ref in the other registries of headquarters.
const LookupTimeout = 8 * time.Second

// ErrDown is the error for a member whose registry is known to be unreadable.
var ErrDown = status.Error(codes.Unavailable, "its agent or its registry is down")

// Lookup is the result of asking one member what its registry serves under a ref.
type Lookup struct {
	Site   string
	Answer *adminv1.PublishResponse
	Err    error
}

// IsSilent reports whether the lookup has failed because the member or its registry did not answer.
func (l *Lookup) IsSilent() bool {
	silent := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown}
	return slices.Contains(silent, status.Code(l.Err))
}

// IsAgentSilent reports whether the member's agent did not answer. If only its registry fails, the agent
// attaches a cause to the error.
func (l *Lookup) IsAgentSilent() bool {
	anyCause := func(*treev1.Trouble) bool { return true }
	return l.IsSilent() && !route.HasCause(l.Err, anyCause)
}

// mayBeTemporary reports whether the lookup has failed in a way that may be over at the next attempt.
func (l *Lookup) mayBeTemporary() bool {
	switch {
	case l.Err == nil:
		return false
	case l.IsSilent():
		return true
	case status.Code(l.Err) == codes.InvalidArgument:
		return false // the member is too old for lookups
	case route.HasCause(l.Err, causes.LastsForImage):
		return false // the cause lasts until a person acts
	}
	return true // such as the refusal of a member that has lost its data
}

// LookUpAt asks another member what its registry serves under a ref. It uses a publish request with the field
// Look, which publishes nothing. actor is the user on whose behalf it asks.
func (r *Registries) LookUpAt(
	ctx context.Context, site string, ref catalog.Ref, actor string,
) (*adminv1.PublishResponse, error) {
	return r.Router.FirstPublishAnswer(ctx, site, actor, &adminv1.PublishRequest{Look: ref.String()})
}

// LookUpAtAll calls LookUpAt concurrently for each member whose registry is not the same as this site's.
func (r *Registries) LookUpAtAll(ctx context.Context, ref catalog.Ref, actor string) (lookups []*Lookup) {
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()

	var asking sync.WaitGroup
	for _, site := range r.Desired.OtherRegistries() {
		lookup := &Lookup{Site: site}
		lookups = append(lookups, lookup)
		// Do not ask a registry that is down, or each caller would wait for LookupTimeout.
		if r.IsOffline(site) {
			lookup.Err = ErrDown
			continue
		}
		asking.Go(func() { lookup.Answer, lookup.Err = r.LookUpAt(ctx, lookup.Site, ref, actor) })
	}
	asking.Wait()
	return lookups
}

// FindAtOtherMaster looks for an image in the other registries of headquarters, and returns it with its
// referrers, such as signatures. There are three results:
//
//   - A target with a descriptor: another registry has the complete image.
//   - No descriptor, and unanswered is nil: no other registry can provide it.
//   - No descriptor, and unanswered is an error: a registry gave no final answer, and may still have the image.
func (r *Registries) FindAtOtherMaster(
	ctx context.Context, repo, digest string,
) (_ catalog.Target, unanswered error) {
	// A lookup needs a ref. The ref of a pin names an image by its digest.
	for _, lookup := range r.LookUpAtAll(ctx, catalog.PinRef(repo, digest), access.Local) {
		if lookup.Answer.GetTarget() != nil {
			return catalog.Target{Descriptor: lookup.Answer.GetTarget(), Referrers: lookup.Answer.GetReferrers()}, nil
		}
		if lookup.mayBeTemporary() {
			unanswered = lookup.Err
		}
	}
	return catalog.Target{}, unanswered
}
