package causes

import (
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// lastingForImage are the causes that concern only an image or its project, and that no further attempt removes.
var lastingForImage = []string{
	cause.BlobDamaged, "blob-larger-than-spool", "build-cache", "content-invalid", "digest-algorithm", "foreign-layers",
	"frozen-image-lost", "holds-refused", "image-does-not-fit", "immutable-tag", "manifest-refused", "name-taken",
	"name-without-project", "old-format", "platforms-refused", "project-name", "proxy-cache", "quota",
	"registry-deletes-not", "registry-refuses", "repository-name", "rights-delete", "too-large",
	cause.NoProject, cause.NoRepository, cause.Older, cause.PullRule, "content-nowhere",
}

// LastsForImage reports whether a problem keeps an image from a site until a person acts, while other images arrive.
func LastsForImage(t *treev1.Trouble) bool { return slices.Contains(lastingForImage, Exact(t)) }

// IsSourceProblem reports whether a site lacks content because of others, not because of a problem of its own.
func IsSourceProblem(t *treev1.Trouble) bool {
	return slices.Contains([]string{
		cause.OnlySource, cause.NoParent, cause.NoMember, cause.ContentNowhere,
		cause.SourcesUnreachable, cause.ContentAltered,
	}, t.GetCause())
}

// WaitsForSet reports whether a tag only waits for the other tags of its rollout.
func WaitsForSet(t *treev1.Trouble) bool { return Exact(t) == cause.Together }

// SuggestsReadOnly reports whether a problem may mean that the registry is set to accept no push at all.
func SuggestsReadOnly(t *treev1.Trouble) bool {
	return Exact(t) == cause.ReadOnly || Exact(t) == cause.RegistryTakesNoPush
}

// SuggestsNoStorage reports whether a problem may mean that the registry can store nothing, in any project.
func SuggestsNoStorage(t *treev1.Trouble) bool {
	return slices.Contains(cause.MayBeOutage(), Exact(t))
}
