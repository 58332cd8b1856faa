package overview

import (
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// notPinned explains that the catalog has no pin of a digest: which tags have or had the image, and how to pin it.
func (o *Overview) notPinned(pin catalog.Ref) error {
	digest := catalog.PinnedDigest(pin.Tag)
	var have, had []string
	for rec := range o.Node.Catalog().Repository(pin.Repository) {
		if name := catalog.RefOf(rec).String(); desired.HasContent(rec, digest) {
			have = append(have, name)
		} else if rec.GetTarget().GetDigest() == digest || slices.Contains(rec.GetHistory(), digest) {
			had = append(had, name)
		}
	}
	tags := "no tag has it"
	if len(have) > 0 {
		tags = "it is an image of " + phrase.List(have, maxListedNames)
	} else if len(had) > 0 {
		tags = fmt.Sprintf("no tag has it now (%s had it)", phrase.List(had, maxListedNames))
	}
	return status.Errorf(codes.NotFound, "%s@%s is not pinned, and %s; to keep it at every site, run: "+
		"fanoutctl publish %[1]s@%[2]s", pin.Repository, digest, tags)
}
