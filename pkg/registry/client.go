package registry

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// This file exports the client. Package internal/registry describes each name in full.

// These are the values of Config.Type.
const (
	TypeOCI    = registry.TypeOCI
	TypeHarbor = registry.TypeHarbor
)

// These are the defaults and limits of a Client.
const (
	DefaultChunkBytes    = registry.DefaultChunkBytes
	MaxManifestBytes     = registry.MaxManifestBytes
	DefaultHeaderTimeout = registry.DefaultHeaderTimeout
	DefaultCommitTimeout = registry.DefaultCommitTimeout
	DefaultStallTimeout  = registry.DefaultStallTimeout
	DefaultUserAgent     = registry.DefaultUserAgent
	HarborUserAgent      = registry.HarborUserAgent
)

// These limits bound the depth and the size of a Closure.
const (
	MaxDepth            = registry.MaxDepth
	MaxClosureManifests = registry.MaxClosureManifests
	MaxClosureBytes     = registry.MaxClosureBytes
)

// These are the media types of manifests.
const (
	MediaTypeOCIManifest    = registry.MediaTypeOCIManifest
	MediaTypeOCIIndex       = registry.MediaTypeOCIIndex
	MediaTypeOCIArtifact    = registry.MediaTypeOCIArtifact
	MediaTypeDockerManifest = registry.MediaTypeDockerManifest
	MediaTypeDockerList     = registry.MediaTypeDockerList
)

// MaxEntries is the maximum number of entries in one manifest.
const MaxEntries = registry.MaxEntries

// These are the repositories that agents use for their own purposes, by their names at headquarters. They
// contain, in this order, the markers (see [MarkerTag]), the test pushes that check a registry, and hold tags
// (see [IsHoldTag]).
const (
	MarkerRepository  = registry.MarkerRepository
	ScratchRepository = registry.ScratchRepository
	HeldRepository    = registry.HeldRepository
)

// HoldPrefix is the prefix of every hold tag. See [IsHoldTag].
const HoldPrefix = registry.HoldPrefix

// These are the values of Operation.
const (
	OpPing             = registry.OpPing
	OpLogin            = registry.OpLogin
	OpResolve          = registry.OpResolve
	OpGetManifest      = registry.OpGetManifest
	OpStatBlob         = registry.OpStatBlob
	OpGetBlob          = registry.OpGetBlob
	OpLookUp           = registry.OpLookUp
	OpListRepositories = registry.OpListRepositories
	OpListTags         = registry.OpListTags
	OpListReferrers    = registry.OpListReferrers
	OpPushBlob         = registry.OpPushBlob
	OpMountBlob        = registry.OpMountBlob
	OpPutManifest      = registry.OpPutManifest
	OpPutTag           = registry.OpPutTag
	OpEnterReferrer    = registry.OpEnterReferrer
	OpDeleteTag        = registry.OpDeleteTag
	OpDeleteManifest   = registry.OpDeleteManifest
	OpDeleteBlob       = registry.OpDeleteBlob
	OpReadQuota        = registry.OpReadQuota
	OpFindProject      = registry.OpFindProject
	OpCreateProject    = registry.OpCreateProject
	OpUseRepository    = registry.OpUseRepository
	OpNotify           = registry.OpNotify
)

// PartBytes is the unit in which the client uploads a blob. The size of a part is a multiple of it, if the
// registry accepts parts of that size.
const PartBytes = registry.PartBytes

// MaxHookBytes limits the size of a webhook's body.
const (
	MaxHookBytes = registry.MaxHookBytes
)

// These are the values of Event.Action.
const (
	ActionPush   = registry.ActionPush
	ActionDelete = registry.ActionDelete
)

// These errors classify the failures of a Client. Test for them with errors.Is.
var (
	ErrNotFound           = registry.ErrNotFound
	ErrUnauthorized       = registry.ErrUnauthorized
	ErrDenied             = registry.ErrDenied
	ErrQuota              = registry.ErrQuota
	ErrImmutable          = registry.ErrImmutable
	ErrReferenced         = registry.ErrReferenced
	ErrPullRule           = registry.ErrPullRule
	ErrReadOnly           = registry.ErrReadOnly
	ErrProxyCache         = registry.ErrProxyCache
	ErrTooMany            = registry.ErrTooMany
	ErrBlobUnknown        = registry.ErrBlobUnknown
	ErrForeignLayer       = registry.ErrForeignLayer
	ErrBuildCache         = registry.ErrBuildCache
	ErrDigestAlgorithm    = registry.ErrDigestAlgorithm
	ErrUnsupported        = registry.ErrUnsupported
	ErrSchema1            = registry.ErrSchema1
	ErrStorage            = registry.ErrStorage
	ErrUnavailable        = registry.ErrUnavailable
	ErrDiskFull           = registry.ErrDiskFull
	ErrHangs              = registry.ErrHangs
	ErrNoProject          = registry.ErrNoProject
	ErrNoRepository       = registry.ErrNoRepository
	ErrName               = registry.ErrName
	ErrNameWithoutProject = registry.ErrNameWithoutProject
	ErrProjectName        = registry.ErrProjectName
	ErrTooLarge           = registry.ErrTooLarge
	ErrDigest             = registry.ErrDigest
	ErrShadow             = registry.ErrShadow
	ErrInvalid            = registry.ErrInvalid
)

// ErrNoList means that the fallback tag of a manifest (see [FallbackTag]) points to something other than a
// list of referrers.
var ErrNoList = registry.ErrNoList

// ErrEvent means that an event of a webhook has an invalid name.
var ErrEvent = registry.ErrEvent

// BlobSource is a blob that may still be arriving.
type BlobSource = registry.BlobSource

// Client sends requests to one registry.
type Client = registry.Client

// Closure is a manifest together with all manifests and blobs below it. It does not include referrers.
type Closure = registry.Closure

// Config is the configuration of a Client. Type and URL are required.
type Config = registry.Config

// Descriptor identifies content by its media type, digest, size and artifact type.
type Descriptor = registry.Descriptor

// Error describes a request that the registry has refused or has not answered.
type Error = registry.Error

// Event is a change reported by a webhook.
type Event = registry.Event

// GetFunc returns a manifest by digest.
type GetFunc = registry.GetFunc

// Identity contains the facts that a registry reveals about itself without a login.
type Identity = registry.Identity

// Manifest is an image manifest, an index, or another manifest, with the bytes that were pushed.
type Manifest = registry.Manifest

// Operation is the purpose of a request to a registry.
type Operation = registry.Operation

// Parsed is the decoded content of a manifest.
type Parsed = registry.Parsed

// PassingSource is a BlobSource that can't hold the whole blob at once.
type PassingSource = registry.PassingSource

// PlatformSelector selects manifests of an index by their platforms.
type PlatformSelector = registry.PlatformSelector

// ProjectSettings are the settings of a Harbor project.
type ProjectSettings = registry.ProjectSettings

// PullRules describes the settings of a Harbor project that can forbid a pull.
type PullRules = registry.PullRules

// Quota is the storage quota of a project, in bytes.
type Quota = registry.Quota

// QuotaRefusal is Harbor's description of a quota that a push would exceed. Its sizes are in Harbor's
// notation, such as "2.9 GiB".
type QuotaRefusal = registry.QuotaRefusal

// RecentRepository is an entry in Harbor's list of repositories.
type RecentRepository = registry.RecentRepository

// RedirectError is a failure of a host to which the registry redirects, such as its blob storage.
type RedirectError = registry.RedirectError

// ReferrerList is a registry's list of a manifest's referrers.
type ReferrerList = registry.ReferrerList

// TokenServiceError means that a registry names a token service at a private address other than its own.
type TokenServiceError = registry.TokenServiceError

// VisitFunc is called for a manifest after all its children.
type VisitFunc = registry.VisitFunc

// Collect returns the Closure of the manifest that root describes. It reads the manifests with get.
func Collect(ctx context.Context, get GetFunc, root *Descriptor) (Closure, error) {
	return registry.Collect(ctx, get, root)
}

// DigestOf returns the SHA-256 digest of content.
func DigestOf(content []byte) string { return registry.DigestOf(content) }

// FallbackTag returns the tag under which a registry without the referrers API stores the list of a digest's
// referrers.
func FallbackTag(digest string) string { return registry.FallbackTag(digest) }

// ForCleanup returns a context whose requests skip the check of Config.MayWrite. An agent uses it to remove
// its own tags from a repository that it may no longer change.
func ForCleanup(ctx context.Context) context.Context { return registry.ForCleanup(ctx) }

// IsCosignTag reports whether tag names a signature, an attestation or an SBOM in cosign's tag scheme. If so,
// it returns the digest of the subject.
func IsCosignTag(tag string) (digest string, ok bool) { return registry.IsCosignTag(tag) }

// IsFallbackTag reports whether tag is a fallback referrers tag (see [FallbackTag]), and returns the digest
// whose referrers it lists. The tag contains only the first half of a SHA-512 digest.
func IsFallbackTag(tag string) (digest string, ok bool) { return registry.IsFallbackTag(tag) }

// IsHoldTag reports whether tag is a hold tag, with which a site protects content from its registry's garbage
// collection.
func IsHoldTag(tag string) bool { return registry.IsHoldTag(tag) }

// IsPlaceholder reports whether digest identifies the placeholder of a tag. A placeholder is an empty index to
// which the client moves a tag in order to delete it, in a registry that can only delete whole manifests.
func IsPlaceholder(repo, tag, digest string) bool { return registry.IsPlaceholder(repo, tag, digest) }

// MarkerTag returns the tag of a site's marker in MarkerRepository. A marker is a small image with which an
// agent notices that its registry was wiped or restored.
func MarkerTag(site string) string { return registry.MarkerTag(site) }

// MayBeHost reports whether the first part of a repository could be a registry's host: it contains a dot, and more
// parts follow.
func MayBeHost(repository string) bool { return registry.MayBeHost(repository) }

// New checks cfg, and returns a client. It sends no request.
func New(cfg Config) (*Client, error) { return registry.New(cfg) }

// ParseDistribution parses notifications of the distribution registry.
func ParseDistribution(body []byte) ([]Event, error) { return registry.ParseDistribution(body) }

// ParseHarbor parses a webhook of Harbor, in its Default or its CloudEvents format.
func ParseHarbor(body []byte) ([]Event, error) { return registry.ParseHarbor(body) }

// ParseManifest decodes the content of a manifest.
func ParseManifest(m Manifest) (Parsed, error) { return registry.ParseManifest(m) }

// ParsePlatforms parses platforms of the form OS/ARCHITECTURE[/VARIANT].
func ParsePlatforms(names []string) (PlatformSelector, error) { return registry.ParsePlatforms(names) }

// ParseRef parses "REPOSITORY[:TAG]" as people write it. The default tag is "latest".
func ParseRef(s string) (repository, tag string, err error) { return registry.ParseRef(s) }

// PlatformOf returns the platform of the index entry with the digest, as OS/ARCHITECTURE[/VARIANT]. It returns
// "" if there is no such entry, or if the entry has no platform.
func PlatformOf(index []byte, digest string) string { return registry.PlatformOf(index, digest) }

// Platforms returns the platforms of an index as OS/ARCHITECTURE[/VARIANT], without duplicates.
func Platforms(index []byte) (out []string) { return registry.Platforms(index) }

// QuotaOf returns the details of an ErrQuota. The second result is false if err is another error.
func QuotaOf(err error) (QuotaRefusal, bool) { return registry.QuotaOf(err) }

// RetryAfter returns the wait that the registry has requested with Retry-After, or 0 if err contains none.
func RetryAfter(err error) time.Duration { return registry.RetryAfter(err) }

// ValidDigest reports whether s is a SHA-256 digest, the kind that identifies images and referrers.
func ValidDigest(s string) bool { return registry.ValidDigest(s) }

// ValidRepository reports whether s is a repository name by the OCI distribution specification.
func ValidRepository(s string) bool { return registry.ValidRepository(s) }

// ValidTag reports whether s is a valid tag.
func ValidTag(s string) bool { return registry.ValidTag(s) }

// Walk visits root and every manifest below it once, children before parents.
func Walk(ctx context.Context, get GetFunc, root *Descriptor, visit VisitFunc) error {
	return registry.Walk(ctx, get, root, visit)
}
