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

// notPinnedError returns the error for a digest that is not pinned. A pin publishes an image by its digest,
// without a tag. The error names the tags that have or had the image, and the command that pins it.
func (o *Overview) notPinnedError(pin catalog.Ref) error {
	digest := catalog.PinnedDigest(pin.Tag)
	var currentTags, formerTags []string
	for rec := range o.Node.Catalog().Repository(pin.Repository) {
		name := catalog.RefOf(rec).String()
		if desired.HasContent(rec, digest) {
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
