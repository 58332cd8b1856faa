package causes

import (
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// NewerThanBackup is the problem of a tag that a site keeps, since a restored headquarters has an older record. The digest
// is empty if the tag was deleted.
func NewerThanBackup(ref catalog.Ref, digest string) *treev1.Trouble {
	fix := sentence.New("fix-newer-than-backup", "push or promote the right image at headquarters; for the one that is "+
		"here, run: fanoutctl promote %s@%s --as %s", ref.Repository, digest, ref.Tag)
	if digest == "" {
		fix = sentence.New("fix-deleted-since-backup", "push or promote the right image at headquarters, or run: "+
			"fanoutctl unpublish %s", ref)
	}
	return New(cause.NewerThanBackup, sentence.New("newer-than-backup",
		"the site keeps this tag as it is, since that is newer than the backup from which headquarters was restored"), fix)
}
