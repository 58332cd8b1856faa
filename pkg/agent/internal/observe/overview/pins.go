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

// notPinnedError explains that the catalog has no pin of a digest: which tags have or had the image, and how to pin it.
func (o *Overview) notPinnedError(pin catalog.Ref) error {
	digest := catalog.PinnedDigest(pin.Tag)
	var currentTags, formerTags []string
	for rec := range o.Node.Catalog().Repository(pin.Repository) {
		if name := catalog.RefOf(rec).String(); desired.HasContent(rec, digest) {
			currentTags = append(currentTags, name)
		} else if rec.GetTarget().GetDigest() == digest || slices.Contains(rec.GetHistory(), digest) {
			formerTags = append(formerTags, name)
		}
	}
	tags := "no tag has it"
	if len(currentTags) > 0 {
		tags = "it is an image of " + phrase.List(currentTags, maxListedNames)
	} else if len(formerTags) > 0 {
		tags = fmt.Sprintf("no tag has it now (%s had it)", phrase.List(formerTags, maxListedNames))
	}
	return status.Errorf(codes.NotFound, "%s@%s is not pinned, and %s; to keep it at every site, run: "+
		"fanoutctl publish %[1]s@%[2]s", pin.Repository, digest, tags)
}
