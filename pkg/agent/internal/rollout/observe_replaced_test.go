package rollout

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestObserve_ReplacedImage: a city can't get the image that the catalog assigns to it. The wave that replaces that image must
// neither wait for it nor fail because of it. Any other failure still counts.
func TestObserve_ReplacedImage(t *testing.T) {
	t.Parallel()
	assigned, promoted, other := digestOld, digestNew, number("c")
	signature := catalog.Ref{Repository: web.Repository, Tag: catalog.SignatureTags(promoted)[0]}
	c := newSignedCatalog(t)
	c.push(web.Repository, web.Tag, assigned)
	c.push(signature.Repository, signature.Tag, number("d"))
	snap := c.machine.Snapshot()
	head := snap.Position().GetRevision()

	const staging, many = catalog.GroupStaging, overloadedAttempts
	const staged, pending, failed = catalog.ObservedStaged, catalog.ObservedPending, catalog.ObservedFailed
	for _, x := range []struct {
		name          string
		phase, target string
		// The site serves an image under a ref, and has failed several times with a cause.
		ref           catalog.Ref
		serves, cause string
		attempts      uint32
		want          string
	}{
		{"it still serves the promoted image", staging, promoted, web, promoted, cause.SourcesUnreachable, many, staged},
		{"it serves another image", staging, promoted, web, other, cause.SourcesUnreachable, many, staged},
		{"it lacks the tag", staging, promoted, web, "", cause.ContentNowhere, many, staged},
		{"its registry refuses the old image", staging, promoted, web, other, cause.Quota, many, staged},
		{"it lacks the tag, and the old image is too large", staging, promoted, web, "", cause.Quota, many, staged},
		{"the source of the old image is down", staging, promoted, web, other, cause.SourceSilent, many, staged},
		{"the source of the new image is down", staging, promoted, web, assigned, cause.SourceSilent, many, pending},
		{"a short failure", staging, promoted, web, other, cause.SourcesUnreachable, 1, pending},
		{"it can't get the new image", staging, promoted, web, assigned, cause.SourcesUnreachable, many, failed},
		{"it may not have read the tag", staging, promoted, web, "", cause.RegistryError, many, failed},
		{"the wave brings the same image", staging, assigned, web, other, cause.SourcesUnreachable, many, failed},
		{"the group has been released", catalog.GroupRunning, promoted, web, other, cause.SourcesUnreachable, many, failed},
		{"it can't get a signature", staging, promoted, signature, "", cause.SourcesUnreachable, many, failed},
	} {
		rec, _ := snap.Get(x.ref)
		report := &treev1.PendingRef{
			State:    "failed",
			Revision: rec.GetRevision(),
			Digest:   x.serves,
			Attempts: x.attempts,
			Reason:   x.cause,
			Trouble:  &treev1.Trouble{Cause: x.cause},
		}
		sites := []*treev1.SiteHealth{{Site: "sz-a", Group: "hq/sz", RegistryType: "oci", State: "degraded", Revision: head}}
		if x.cause == cause.SourceSilent {
			source := &treev1.SiteHealth{Site: "hq-b", Group: "hq", RegistryType: "oci", State: "degraded", Revision: head}
			source.RegistryFailingSince = timestamppb.Now()
			source.Trouble = &treev1.Trouble{Cause: cause.RegistryError, Summary: "it is down"}
			sites = append(sites, source)
		}

		o := NewObserver("hq", time.Now(), snap, FabricView{
			Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}},
			Sites:  sites,
			Pending: func(_ string, ref catalog.Ref) *treev1.PendingRef {
				if ref != x.ref {
					return nil
				}
				return report
			},
		}, &failureCounter{earlier: map[failureKey]uint32{}})
		o.signatureRefs = map[string][]catalog.Ref{"r1": {signature}}

		item := &catalogv1.RolloutItem{Repository: web.Repository, Tag: web.Tag, Target: describe(x.target)}
		r := &catalogv1.Rollout{Id: "r1", Items: []*catalogv1.RolloutItem{item}}
		if got := o.observeGroup(r, &catalogv1.RolloutGroup{Group: "hq/sz", Phase: x.phase}); got.GetState() != x.want {
			t.Errorf("%s: the group is %s, not %s: %s", x.name, got.GetState(), x.want, got.GetReason())
		}
	}
}
