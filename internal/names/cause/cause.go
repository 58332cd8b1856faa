// Package cause declares the causes that code refers to. A cause is a fixed word, such as "quota", for the
// reason why an image is not delivered. docs/reference/causes.md explains each cause.
//
// Scripts and alerts depend on these words, so none may change. The constants are untyped, because the API's
// messages and the JSON output carry causes as strings.
package cause

import "slices"

// These causes are not errors: a site waits for something, or is meant to differ.
const (
	// These causes concern a tag or a subscription at a site.
	HeldByWave       = "held-by-wave"
	HeldForPromotion = "held-for-promotion"
	RolledBack       = "rolled-back"
	Frozen           = "frozen"
	UnderRollout     = "under-rollout"
	DeletionWaits    = "deletion-waits"
	Drift            = "drift"
	Accepted         = "difference-accepted"
	Shadow           = "shadow-mode"
	MovesTogether    = "moves-together"
	SharedStorage    = "shared-storage"
	PurgeBlocked     = "purge-blocked"
	OlderVersion     = "older-version" // an error can have this cause, too

	SubscriptionWaits = "subscription-waits"

	// These causes concern a site as a whole. They follow the loss of a data directory or of headquarters.
	// DataLost means that headquarters has lost its catalog and publishes nothing. FoundEmpty is only advice:
	// an agent that has run before has found its data directory empty.
	DataLost          = "data-lost"
	FoundEmpty        = "data-was-lost"
	RestoreUnfinished = "restore-unfinished"
	Replaced          = "headquarters-replaced"
	PolicyLost        = "policy-lost"

	// These causes are found by the agent that answers a request about a site, and not by the site itself.
	RecordNotReceived = "record-not-received"
	Unreachable       = "unreachable"
	Unheard           = "not-heard-of"
	Unsubscribed      = "unsubscribed"
	NotKept           = "newer-tags-kept"
	LogDamaged        = "raft-log-damaged"
	NewerData         = "newer-data"
	NewerThanBackup   = "newer-than-backup"
	Expired           = "expired"
	Witness           = "witness"
	ForeignEpoch      = "foreign-epoch"
	NoLeader          = "no-root"
	SourceSilent      = "source-silent"
	StateDiffers      = "state-differs"
	NoPlatform        = "no-platform"
	Withheld          = "news-withheld"
	Revoked           = "certificate-revoked"
	CertificateEnded  = "certificate-ended"
	Cloned            = "site-cloned"
	OtherImage        = "other-image"
	Budget            = "budget"
	Clock             = "clock"
)

// These are causes of errors. The agent's table causes.All explains them. It also declares the causes of
// errors that no other code needs.
const (
	AgentError          = "agent-error"
	ContentAltered      = "content-altered"
	OnlyRegistryLacks   = "only-registry-lacks"
	ContentNowhere      = "content-nowhere"
	DiskError           = "disk-error"
	DiskFull            = "disk-full"
	ImageDoesNotFit     = "image-does-not-fit"
	NoAccount           = "account-missing"
	NoMember            = "no-fellow"
	NoParent            = "no-parent"
	NoProject           = "missing-project"
	NoRepository        = "repository-missing"
	PullRule            = "pull-rule"
	RefusedByCatalog    = "refused-by-catalog"
	Quota               = "quota"
	RaftLog             = "raft-log"
	ReadOnly            = "read-only"
	RecordUnsigned      = "record-unsigned"
	RegistryDisk        = "registry-disk"
	BlobDamaged         = "blob-damaged"
	RegistryTakesNoPush = "registry-takes-no-push"
	SourcesUnreachable  = "sources-unreachable"
	RateLimited         = "rate-limited"
	RegistryBusy        = "registry-busy"
	RegistryError       = "registry-error"
	VerifierRefuses     = "verifier-refuses"
	VerifierFails       = "verifier-fails"
	VerifierRuns        = "verifier-runs"
)

// outages lists the exact causes that concern a registry as a whole, and not the image whose delivery has
// failed.
//
// An exact cause is the most precise word for a failure, such as "image-does-not-fit". Messages may also carry
// a wider cause that older scripts know, in this example "registry-disk".
var outages = []string{
	RateLimited, ReadOnly, RegistryBusy, RegistryDisk, RegistryTakesNoPush,
	"registry-gateway", "registry-hangs", "registry-silent", "registry-storage", "registry-unreachable",
}

// IsOutage reports whether an exact cause means that a registry is down, read-only, full or overloaded.
func IsOutage(exact string) bool { return slices.Contains(outages, exact) }

// MayBeOutage returns the exact causes that an outage of a registry can have. Some of them can also concern
// only one image.
func MayBeOutage() []string { return append(slices.Clone(outages), RegistryError, ImageDoesNotFit) }

// IsContentLost reports whether an exact cause means that no reachable site has the content of an image.
func IsContentLost(exact string) bool { return exact == OnlyRegistryLacks || exact == ContentNowhere }
