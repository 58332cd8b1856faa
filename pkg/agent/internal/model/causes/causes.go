// Package causes explains to operators why an image is not delivered or published, and what is wrong at a
// site.
//
// An explanation is a treev1.Trouble message. It has a cause, which is a fixed word on which scripts can rely,
// a summary that describes what is wrong, and a fix that names the action to take. An Explainer derives
// explanations from Go errors with the table All. The other functions build explanations for situations
// without an error, such as a tag that waits for a rollout.
package causes

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"net/http"
	"syscall"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// widerCauses maps an exact cause to the more general cause that earlier versions reported in its place.
// Scripts and alerts rely on the general cause, so documents and metrics still report it as the cause. The
// exact cause is reported in a separate field.
var widerCauses = map[string]string{
	cause.NoAccount:                "credentials",
	cause.BlobDamaged:              "registry-digest",
	cause.CertificateEnded:         cause.Unreachable,
	cause.Revoked:                  cause.Unreachable,
	cause.Expired:                  cause.Accepted,
	"frozen-image-lost":            cause.ContentNowhere,
	"holds-refused":                "registry-refuses",
	cause.ImageDoesNotFit:          cause.RegistryDisk,
	"manifest-refused":             "registry-refuses",
	cause.NewerThanBackup:          cause.Drift,
	cause.DataLost:                 cause.RaftLog,
	cause.FoundEmpty:               cause.RaftLog,
	cause.RestoreUnfinished:        cause.ForeignEpoch,
	cause.Replaced:                 cause.ForeignEpoch,
	cause.PolicyLost:               cause.RefusedByCatalog,
	cause.NewerData:                cause.OlderVersion,
	cause.OnlyRegistryLacks:        cause.NoMember,
	"old-format":                   "content-invalid",
	"policy-faulty":                cause.RefusedByCatalog,
	cause.LogDamaged:               cause.RaftLog,
	"registry-certificate-expired": "registry-certificate",
	"registry-certificate-name":    "registry-certificate",
	"registry-damaged":             "registry-digest",
	cause.RegistryBusy:             cause.RegistryError,
	"registry-gateway":             cause.RegistryError,
	"registry-storage":             cause.RegistryError,
	"rights-delete":                "rights",
	"rights-read":                  "rights",
	cause.RolledBack:               cause.HeldForPromotion,
	cause.SubscriptionWaits:        cause.DeletionWaits,
	cause.Shadow:                   cause.Accepted,
	cause.Cloned:                   cause.Unheard,
	"source-failing":               cause.SourcesUnreachable,
	"transfer-stalls":              cause.SourceSilent,
	"spool-full":                   cause.DiskFull,
	"upload-lost":                  "registry-refuses",
	cause.VerifierRefuses:          cause.RefusedByCatalog,
	cause.VerifierFails:            cause.RefusedByCatalog,
	cause.VerifierRuns:             cause.RefusedByCatalog,
}

// IsPullRule reports whether an explanation means that a rule of the registry refuses pulls of an image, for
// example because the image is not scanned or not signed.
func IsPullRule(t *treev1.Trouble) bool { return t.GetCause() == cause.PullRule }

// PullRuleRefusal rebuilds the explanation of a refused pull from the plain texts that a site has reported. It
// returns nil if summary is empty.
func PullRuleRefusal(summary, fix string) *treev1.Trouble {
	if summary == "" {
		return nil
	}
	return New(cause.PullRule, sentence.Quote(summary), sentence.Quote(fix))
}

// Cause is a reason why a ref can't be delivered or published.
//
// The names in braces in summary and fix are placeholders. These need an explanation:
//
//   - {there} is the name of the repository in the site's registry.
//   - {figures} and {said} are optional details in parentheses: sizes, or a quote of the error.
//   - {certified} is the server that presented a certificate.
//   - {image} is an image by its short digest, and {exactRef} by its tag and its whole digest.
//   - {lacks} is the amount of missing disk space.
//   - {silent}, {failing}, {older} and {source} are sites that were asked for content.
//
// Explainer.placeholders and Explainer.addDetails provide the values. Translations refer to the placeholders by
// position, so their order must not change.
type Cause struct {
	// Name is the fixed word that scripts see. It is the same in all versions.
	Name string
	// matches reports whether an error has this cause. For example, inRequest(opsWrite,
	// wraps(registry.ErrTooLarge)) matches that error only if it comes from a request that writes to the
	// registry. match.go has these functions.
	matches func(error) bool
	// summary describes in one sentence what is wrong. It is printed after "REF is not at SITE: ".
	summary string
	// fix is the action that a person should take.
	fix string
}

// All lists the causes of errors. Each entry has a name, a function that matches errors, a summary and a fix.
// The first entry that matches applies, so specific causes come before general ones, and the last entry
// matches every error. TestAdvice lists the cause that results from each response of a registry.
//
// If you give some errors a new cause, add their previous cause to widerCauses, because scripts and alerts
// still expect it. A new cause also needs Chinese texts in pkg/web/assets and a row in
// docs/reference/causes.md. Tests check all three.
var All = []Cause{
	// These causes concern the image itself. They come first because they apply whatever the registry has
	// answered about the parts of the image.
	{"referrers-left-out", hasType[*LeftOutError],
		"some signatures or other referrers of {ref} can't be carried",
		"push them again in a valid format"},
	{"frozen-image-lost", wraps(ErrFrozenLost),
		"the group is frozen, and no site provides the image that {ref} had before the freeze",
		"start each member that shares the registry; if that image is gone for good, end the freeze, so that {site} gets the current one"},
	{cause.BlobDamaged, hasType[*DamagedError],
		"the registry keeps a damaged file of a layer{figures}",
		"remove the file {file} from the storage of {registry}"},
	{"image-incomplete", hasType[*IncompleteError],
		"the registry has the tag, but not the whole image{figures}",
		"push {ref} again"},
	{"old-format", wraps(registry.ErrSchema1),
		"the image is in Docker's schema 1, an old format that can't be copied",
		"pull {ref} and push it again with a client that converts it, such as skopeo copy --format v2s2"},
	{"name-taken", hasType[*naming.TakenError],
		"{owner} and {repository} would both be named {there} in the registry",
		"give one of them another name with registry.names in the configuration of {site}, and restart its agent"},
	{"platforms-refused", hasType[*PlatformsRefusedError],
		"the registry accepts an index only with all its platforms, but {site} subscribes to some",
		"remove subscribe.platforms from the configuration of {site}, and restart its agent"},

	// These causes are responses of the registry. The meaning of a response depends on the request.
	{"registry-storage", wraps(registry.ErrStorage),
		"the registry redirects to its storage at {registry}, which does not serve the content{figures}",
		"check the storage at {registry}, the registry's keys for it, and the clocks of both"},
	{cause.Quota, inRequest(opsWrite, both(wraps(registry.ErrQuota), hasStatusIn(400, 499))),
		"the quota of project {project} is used up{figures}",
		"raise the quota of project {project} in {registry}"},
	{"holds-refused", hasType[*PrivateError],
		"staged content can't be kept private in {there}{figures}",
		"run fanoutctl doctor at {site}, and follow its advice on holds"},
	{cause.PullRule, inRequest(opsRead, wraps(registry.ErrPullRule)),
		"a policy of the registry forbids pulling {ref}{said}",
		"scan, sign or fix the image, as project {project} in {registry} requires"},
	{"immutable-tag", inRequest(opsTag, wraps(registry.ErrImmutable)),
		"a rule of the registry makes {ref} immutable",
		"change the rule for immutable tags of {there} in {registry}"},
	{cause.ReadOnly, inRequest(opsChange, wraps(registry.ErrReadOnly)),
		"the registry is in read-only mode",
		"turn off read-only mode in {registry}"},
	{"proxy-cache", inRequest(opsWithRepository, wraps(registry.ErrProxyCache)),
		"project {project} is a proxy cache and accepts no pushes",
		"push the image to another project"},
	{cause.NoProject, wraps(registry.ErrNoProject),
		"the registry has no project {project}, and the agent's account may not create it",
		"create {projects} in {registry}"},
	{"upload-lost", inRequest(opsUpload, hasErrorCode("BLOB_UPLOAD_UNKNOWN", "BLOB_UPLOAD_INVALID", "RANGE_INVALID")),
		"the registry lost an upload before it was complete",
		"let all replicas of {registry} use the same storage and the same http.secret"},
	{cause.NoRepository, inRequest(opsWrite, wraps(registry.ErrNotFound)),
		"the registry has no repository {there}, and does not create repositories on push",
		"create {repositories} in {registry}"},
	{"repository-name", inRequest(opsWithRepository, wraps(registry.ErrName)),
		"the registry does not accept the repository name {there}",
		"push the image under a name that {registry} accepts, such as one with fewer parts"},
	{"name-without-project", wraps(registry.ErrNameWithoutProject),
		"repositories in Harbor are named PROJECT/NAME, but {repository} has no project",
		"push the image with a project in its name, such as library/{repository}"},
	{"project-name", wraps(registry.ErrProjectName),
		"Harbor does not accept the project name {project}",
		"push the image under another project name, of lower-case letters and digits with a single '.', '_' or '-' between them"},
	{"foreign-layers", wraps(registry.ErrForeignLayer),
		"the registry rejects images with foreign layers, such as Windows images",
		"allow the URLs of the layers in {registry} (distribution registry: validation.manifests.urls.allow)"},
	{"build-cache", wraps(registry.ErrBuildCache),
		"the registry does not accept an index of layers, which is how build caches are stored",
		"export the cache with image-manifest=true"},
	{"digest-algorithm", wraps(registry.ErrDigestAlgorithm),
		"the registry does not support SHA-512 digests",
		"build the image with SHA-256 digests"},
	{"blob-unknown", inRequest(opsPut, wraps(registry.ErrBlobUnknown)),
		"the registry lost content that was just pushed to it",
		"do not run the garbage collector of {registry} while images are pushed"},
	{cause.NoAccount, hasType[*noAccountError],
		"the registry requires an account, but registry.username is not set",
		"set registry.username and registry.passwordFile of {site}, and restart its agent"},
	{"credentials", either(
		isPasswordRefused,
		inRequest(opsLogin, either(wraps(registry.ErrUnauthorized), wraps(registry.ErrDenied)))),
		"the registry does not accept the agent's credentials",
		"set registry.username and registry.passwordFile of {site} to an account of {registry}, and restart its agent"},
	{cause.RateLimited, wraps(registry.ErrTooMany),
		"the registry limits the rate of requests",
		"raise the request limit of {registry}"},
	{"too-large", inRequest(opsWrite, wraps(registry.ErrTooLarge)),
		"the registry, or a proxy in front of it, rejects requests of this size",
		"raise the limit for request bodies in front of {registry} (nginx: client_max_body_size 0)"},
	{"registry-lists-not", inRequest(opsList, Refuses),
		"the registry does not list its repositories for the agent's account",
		"name the repositories in registry.repositories of {site}, and restart its agent"},
	{"rights", inRequest(opsWrite, isAccessDenied),
		"the agent's account may not push to {there}",
		"give the agent's account the right to push to {there} in {registry}"},
	{"rights-delete", inRequest(opsDelete, isAccessDenied),
		"the agent's account may not delete tags in {there}",
		"give the agent's account the right to delete tags in {there} in {registry}"},
	{"rights-read", inRequest(opsWithRepository, isAccessDenied),
		"the agent's account may not read {there}",
		"give the agent's account the right to pull from {there} in {registry}"},
	{"registry-digest", inRequest(opsWrite, either(wraps(registry.ErrDigest), hasErrorCode("SIZE_INVALID"))),
		"the registry received other bytes than the agent sent",
		"check whether a proxy between {site} and {registry} changes content"},
	{"registry-damaged", inRequest(opsRead, both(wraps(registry.ErrDigest), hasStatusIn(0, 399))),
		"the registry returns content that does not match its digest",
		"run fanoutctl verify {site} --deep --repair"},
	{cause.ImageDoesNotFit, hasType[*NoRoomError],
		"the disk of the registry is full, and the image needs {lacks} more",
		"free space on the disk of {storage}"},
	{cause.RegistryDisk, either(hasType[*DiskFullError], wraps(registry.ErrDiskFull)),
		"the disk of the registry is full",
		"free space on the disk of {storage}"},
	{"registry-certificate-expired", isCertificateExpired,
		"the certificate of {certified} has expired",
		"renew the certificate of {registry}"},
	{"registry-certificate-name", hasType[x509.HostnameError],
		"the certificate of {certified} is not valid for the name {registry}",
		"set registry.url of {site} to a name in the certificate, and restart its agent"},
	{"registry-certificate", hasType[*tls.CertificateVerificationError],
		"the certificate of {certified} is not trusted",
		"set registry.caFile of {site} to the authority of that certificate, and restart its agent"},
	{"token-service", hasType[*registry.TokenServiceError],
		"the registry sends the agent to another private address for its tokens, {tokenService}",
		"if the password may be sent there, set registry.tokenService: {tokenService} in the configuration of " +
			"{site}, and restart its agent"},
	{"registry-hangs", wraps(registry.ErrHangs),
		"the registry accepts requests but does not answer them",
		"check the storage and the database of {registry}"},
	{"registry-silent", wraps(ErrSilent),
		"the registry does not answer in time",
		"check {registry}, its storage and the network to it"},
	{"registry-deletes-not", inRequest(opsDelete, wraps(registry.ErrUnsupported)),
		"deletion is disabled in the registry",
		"enable deletion in {registry}"},
	{cause.RegistryTakesNoPush, inRequest(opsWrite, hasStatusIn(http.StatusMethodNotAllowed, http.StatusMethodNotAllowed)),
		"the registry accepts no pushes; it may be a mirror",
		"set registry.url of {site} to a registry that accepts pushes, and restart its agent"},
	{"manifest-refused", inRequest(opsPut, isManifestKindRefused),
		"the registry does not accept this kind of manifest{said}",
		"allow this kind of manifest in {registry}"},
	{"registry-lacks", inRequest(opsOnExistingContent, wraps(registry.ErrNotFound)),
		"the registry has lost content",
		"run fanoutctl verify {site} --repair"},
	{"registry-answer", either(
		inRequest(opsAlwaysServed, either(wraps(registry.ErrNotFound), wraps(registry.ErrUnsupported))),
		both(hasType[*registry.Error], wraps(registry.ErrInvalid))),
		"the server at {registry} does not answer like the configured registry",
		"correct registry.url and registry.type of {site}, and restart its agent"},
	{"registry-gateway", either(
		hasStatusIn(http.StatusBadGateway, http.StatusBadGateway),
		hasStatusIn(http.StatusGatewayTimeout, http.StatusGatewayTimeout)),
		"the proxy in front of the registry gets no answer from it",
		"check that the registry behind {registry} works"},
	{cause.RegistryBusy, hasStatusIn(http.StatusServiceUnavailable, http.StatusServiceUnavailable),
		"the registry is overloaded or not ready{said}",
		"check the load and the log of {registry}"},
	{cause.RegistryError, both(wraps(registry.ErrUnavailable), hasStatusIn(400, 999)),
		"the registry has an internal error{said}",
		"check the log of {registry}"},
	{"referrers-overwritten", inRequest([]registry.Operation{registry.OpEnterReferrer}, hasStatusIn(0, 0)),
		"other clients keep overwriting the list of signatures of an image in {there}",
		"find out what else writes to {there} in {registry}"},
	{"registry-unreachable", both(wraps(registry.ErrUnavailable), hasType[*registry.Error]),
		"the registry does not answer",
		"start {registry}, or fix the network between it and {site}"},
	{"registry-refuses", hasType[*registry.Error],
		"the registry rejects the request{said}",
		"check the log of {registry}"},

	// These causes concern the disk of this site.
	{"blob-larger-than-spool", wraps(store.ErrTooLarge),
		"a blob is larger than the spool",
		"raise limits.spool of {site} above the size of the blob, and restart its agent"},
	{cause.DiskFull, either(wraps(syscall.ENOSPC), wraps(syscall.EDQUOT)),
		"the disk of the agent is full",
		"free space on the disk of {disk}"},
	{"spool-full", wraps(store.ErrNoSpace),
		"the spool is full of content that is in use",
		"raise limits.spool of {site}, and restart its agent"},
	{cause.DiskError, either(hasType[*fs.PathError], files.IsDiskError, wraps(store.ErrDamaged)),
		"the disk of the agent fails",
		"check the disk of {disk}"},

	// These causes mean that no other site sends the content.
	{cause.OlderVersion, func(err error) bool { return transfer.OlderVersionOf(err) != nil },
		"{older} runs a version that does not carry {kind}",
		"upgrade the agent of {older}"},
	{cause.ContentAltered, either(wraps(transfer.ErrBadSource), anySourceFailedWith(transfer.ErrCorrupt),
		wraps(store.ErrDigestMismatch)),
		"the received content does not match its digest",
		"run fanoutctl verify{source} --deep --repair"},
	{"transfer-stalls", wraps(errSourceConnected),
		"the agent of {silent} is connected, but transfers from it stall",
		"check the network between {site} and {silent}; if it drops large packets, as a VPN with a wrong MTU does, " +
			"set net.ipv4.tcp_mtu_probing=1 at both ends"},
	{cause.SourceSilent, func(err error) bool { return len(transfer.SilentSites(err)) > 0 },
		"{silent} does not answer, and no other site has the content",
		"start the agent of {silent}, or fix the network to it"},
	{"source-failing", func(err error) bool { return len(transfer.FailingSites(err)) > 0 },
		"{failing} answers, but can't send the content",
		"check the registry and the disk of {failing}"},
	{cause.NoParent, anySourceFailedWith(ErrNoParent),
		"no site with a registry in the group above can be reached, and no member of this group has the content",
		"start the agents beside the registries of {parent}, or fix the network to them"},
	{cause.OnlyRegistryLacks, anySourceFailedWith(ErrOnlyRegistry),
		"the only registry of {group} lacks the content, and no connected group has returned it",
		"push {ref} again, or unpublish it"},
	{cause.NoMember, anySourceFailedWith(ErrNoMember),
		"no other member of {group} can be reached",
		"start the other agents of {group}, or fix the network to them"},
	{cause.ContentNowhere, wraps(transfer.ErrNotFound),
		"no site that can be reached has the content",
		"push {ref} again at headquarters"},
	{"not-in-scope", wraps(transfer.ErrDenied),
		"the group above does not provide it to this group",
		"check that this group subscribes to {repository}, that its grant allows that, and that it is connected to {parent}"},
	{cause.SourcesUnreachable, either(
		wraps(transfer.ErrUnavailable), wraps(transfer.ErrStalled), wraps(transfer.ErrTruncated), wraps(transfer.ErrProtocol)),
		"no source can provide the content now",
		"run fanoutctl tree at headquarters to see which site has a problem"},
	{"content-invalid", either(
		wraps(registry.ErrInvalid), wraps(reconcile.ErrMalformed),
		wraps(transfer.ErrSize), wraps(transfer.ErrInvalid), wraps(store.ErrSizeMismatch)),
		"the image itself is invalid{figures}",
		"build the image again, and push it at headquarters"},

	// These causes concern the signatures with which headquarters protects its records.
	{"record-altered", wraps(trust.ErrForged),
		"its record is not as headquarters signed it, so {site} keeps what it has",
		"check the agents of {parent}: one of them, or of a group above it, changed the record"},
	{cause.RecordUnsigned, wraps(trust.ErrUnsigned),
		"headquarters has not signed its record, and trust.records of {site} requires that",
		"set trust.key at headquarters, and upgrade all agents between it and {site}"},

	// These causes concern publishing, or belong to none of the sections above.
	{cause.NoLeader, either(
		wraps(tree.ErrNoRoot), wraps(tree.ErrNotRoot), wraps(tree.ErrUnknownOutcome), wraps(tree.ErrStopped)),
		"the group has no root now, so nothing can be published",
		"start the members of {group} that are down"},
	{"refused-by-root", either(wraps(tree.ErrRefused), wraps(tree.ErrRubbish), wraps(tree.ErrRemoved)),
		"the root of {group} refuses this site",
		"run fanoutctl doctor at {site}"},
	{cause.VerifierRefuses, hasVerdictState(Refused),
		"the verifier {verifier} refuses {image}{figures}",
		"sign or fix the image, or delete it from the registry; an admin can admit it with " +
			"fanoutctl publish {exactRef} --admit REASON"},
	{cause.VerifierFails, hasVerdictState(Failed),
		"the verifier {verifier} gives no verdict at {site}{figures}",
		"correct the program of {verifier}, or its entry under verifiers in the configuration of {site} and restart its agent"},
	{cause.VerifierRuns, hasVerdictState(Running),
		"the verifier {verifier} is still checking {image}",
		"wait for its verdict, and try again"},
	{"policy-faulty", hasType[*PolicyError],
		"a policy that seems to be meant for {repository} has a fault, so pushes to it wait",
		"correct the policy that fanoutctl doctor names at headquarters, and apply it again"},
	{cause.RefusedByCatalog, hasType[*catalog.Refusal],
		"the catalog rejects the change{said}",
		"run fanoutctl where {ref} to see what it conflicts with"},
	{cause.RaftLog, wraps(ErrBehind),
		"the raft log of {site} can't be written, so its catalog is out of date",
		"check the disk of {disk}"},
	{"keeps-changing", wraps(ErrChanged),
		"it changes in the registry or in the catalog before an attempt is complete",
		"find out what keeps changing {ref} in {registry}"},
	{"timed-out", wraps(context.DeadlineExceeded),
		"the operation timed out",
		"check the load of {site} and of {registry}"},
	{cause.AgentError, func(error) bool { return true },
		"the agent has an internal error{said}",
		"report it with the log of {site}"},
}

// causeOf returns the first cause in All that matches an error.
func causeOf(err error) Cause {
	for _, c := range All {
		if c.matches(err) {
			return c
		}
	}
	return All[len(All)-1]
}

// Refuses reports whether an error means that the registry refuses a request or does not support it, as
// opposed to a failure of the registry.
func Refuses(err error) bool {
	return errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied) ||
		errors.Is(err, registry.ErrNotFound) || errors.Is(err, registry.ErrUnsupported)
}
