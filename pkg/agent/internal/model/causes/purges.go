package causes

import (
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// maxPurgeNames bounds the names in the explanation of a purge.
const maxPurgeNames = 5

// PurgeBlocked explains that a purged image stays in a registry, because the given tags still need the image.
// The purge does not delete these tags.
func PurgeBlocked(tags []string) *treev1.Trouble {
	return New(cause.PurgeBlocked,
		sentence.New("purge-blocked", "the image stays, since other tags in that registry need it: %s",
			sentence.List(tags, maxPurgeNames)),
		sentence.New("fix-purge-blocked", "delete these tags in the site's registry, or purge them if they are published"))
}

// PurgeShared explains that a purged image stays in a registry, because other images contain some of its
// manifests. images must not be empty.
func PurgeShared(images []string) *treev1.Trouble {
	return New(cause.PurgeBlocked,
		sentence.New("purge-shared", "the image or a part of it stays, since these have it, too: %s",
			sentence.List(images, maxPurgeNames)),
		sentence.New("fix-purge-shared", "purge each of them, or delete it in the site's registry if it was never "+
			"published: fanoutctl unpublish %s --purge", images[0]))
}

// PurgePartStays explains that a purged image is deleted, except for the manifests that other published refs
// need. refs must not be empty.
func PurgePartStays(refs []string) *treev1.Trouble {
	return New(cause.PurgeBlocked,
		sentence.New("purge-part-stays", "the image is deleted, except for the manifests that these have, too: %s",
			sentence.List(refs, maxPurgeNames)),
		sentence.New("fix-purge-part-stays",
			"if those manifests must go too, purge each of them: fanoutctl unpublish %s --purge", refs[0]))
}

// PurgeReferenced explains that a manifest of a purged image stays in a registry, because an untagged index
// refers to the manifest. The agent can't find that index, so a person must delete it.
func PurgeReferenced(repo string) *treev1.Trouble {
	return New(cause.PurgeBlocked,
		sentence.New("purge-referenced", "the image or a part of it stays, since an index without a tag names it"),
		sentence.New("fix-purge-referenced", "delete the artifacts without a tag of %s in the site's registry", repo))
}

// PurgeIgnored explains that a registry has accepted the deletion of a manifest, but still serves it.
func PurgeIgnored() *treev1.Trouble {
	return New(cause.PurgeBlocked, sentence.New("purge-ignored", "the registry still serves a manifest that it has deleted"),
		sentence.New("fix-purge-ignored", "clear the cache of the registry, or of a proxy in front of it"))
}

// PurgeUnknown explains that a site only deletes the tag of a purged image, because its agent or an agent
// above it is too old to support purges.
func PurgeUnknown(site string) *treev1.Trouble {
	return New(cause.OlderVersion,
		sentence.New("purge-unknown", "the image stays, since the agent there, or one above it, is too old to purge"),
		sentence.New("fix-purge-unknown", "upgrade the agent of %s, and those above it", site))
}
