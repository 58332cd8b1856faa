package causes

import (
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// An explanation has an exact cause, such as "registry-gateway", which Exact returns. GetCause returns the more
// general cause that older versions reported in its place, such as "registry-error". For most causes the two are equal.

// lastingForImage lists the exact causes that persist despite retries, but concern only one image or its
// project.
var lastingForImage = []string{
	cause.BlobDamaged, "blob-larger-than-spool", "build-cache", "content-invalid", "digest-algorithm", "foreign-layers",
	"frozen-image-lost", "holds-refused", "image-does-not-fit", "immutable-tag", "manifest-refused", "name-taken",
	"name-without-project", "old-format", "platforms-refused", "project-name", "proxy-cache", "quota",
	"registry-deletes-not", "registry-refuses", "repository-name", "rights-delete", "too-large",
	cause.NoProject, cause.NoRepository, cause.OlderVersion, cause.PullRule, "content-nowhere",
}

// LastsForImage reports whether an explanation means that one image can't reach a site until a person acts,
// while other images still arrive.
func LastsForImage(t *treev1.Trouble) bool { return slices.Contains(lastingForImage, Exact(t)) }

// IsSourceProblem reports whether an explanation means that a site lacks content because other sites don't
// provide it, and not because something is wrong at the site itself.
func IsSourceProblem(t *treev1.Trouble) bool {
	return slices.Contains([]string{
		cause.SourceSilent, cause.NoParent, cause.NoMember, cause.ContentNowhere,
		cause.SourcesUnreachable, cause.ContentAltered,
	}, t.GetCause())
}

// WaitsForSet reports whether an explanation means that a tag only waits for the other tags of its rollout,
// which all move together.
func WaitsForSet(t *treev1.Trouble) bool { return Exact(t) == cause.MovesTogether }

// SuggestsReadOnly reports whether an explanation may mean that the registry is configured to accept no pushes
// at all.
func SuggestsReadOnly(t *treev1.Trouble) bool {
	return Exact(t) == cause.ReadOnly || Exact(t) == cause.RegistryTakesNoPush
}

// SuggestsNoStorage reports whether an explanation may mean that the registry can't store anything, in any
// project.
func SuggestsNoStorage(t *treev1.Trouble) bool {
	return slices.Contains(cause.MayBeOutage(), Exact(t))
}
