package causes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// MaxClockDifference is how much the clocks of two sites of headquarters may differ.
const MaxClockDifference = 2 * time.Second

// Explainer turns the errors of one site into explanations for operators. It finds the first cause in the
// table All that matches an error. The texts of that cause have placeholders, as in "raise the quota of
// project {project}", which it fills with values from the error and from the configuration of the site.
//
// Use Explain for the state of a ref, Describe or Summarize for a single sentence, and CallerError for the
// result of a gRPC call.
type Explainer struct {
	Config *config.Config
	// Names maps repositories to their names in the site's registry.
	Names *naming.Names
	// Missing collects the repositories that a person must create in the registry.
	Missing *Missing

	// HeldBytes returns how many bytes of a project are held content, which fanout protects from garbage
	// collection. If the function is nil, no content counts as held.
	HeldBytes func(project string) int64
	// Roster returns the agents that are connected now. The function may be nil if they are unknown.
	Roster func() tree.Roster

	// Address is the address of the site's registry. It is empty at a witness.
	Address string
	// ConfigFile is the path of the agent's configuration. It is empty if the path is unknown.
	ConfigFile string
}

// Explain returns the explanation of an error that occurred for a ref: its cause, a summary and a fix. If ref
// is the zero value, the texts name the repository from the registry's error.
func (x *Explainer) Explain(ref catalog.Ref, err error) *treev1.Trouble {
	// If the tag waits for a signature, explain the error of that signature.
	if signature, ok := errors.AsType[*SignatureError](err); ok {
		explanation := x.Explain(signature.Ref, signature.Err)
		summary := SignatureMissing(signature.Ref.Tag, Summary(explanation))
		explanation.Summary, explanation.SummarySentence = sentence.Fields(summary)
		return explanation
	}

	// Some causes depend on facts that the error does not contain, so add these before looking up the cause.
	err = unwrapListingFailure(err)
	err = x.markMissingAccount(err)
	err = x.markConnectedSources(err)
	errCause := causeOf(err)

	subject := refToName(ref, err)
	vals := x.placeholders(subject)
	x.addDetails(vals, errCause, err)

	// If the tag was not moved to the image that the registry refuses to serve, name that image by its digest.
	var tagStays *sentence.Sentence
	if refused, ok := errors.AsType[*RefusedError](err); ok && refused.NextDigest != "" {
		vals["{ref}"] = subject.Repository + "@" + digests.Short(refused.NextDigest)
		tagStays = sentence.New("tag-stays", "the tag %s stays as it is", subject)
	}

	summary := sentence.Join(errCause.summaryTemplate().fill(vals), tagStays)
	fix := x.fixOf(errCause, err).fill(vals)
	explanation := New(errCause.Name, summary, fix)
	if registryErr, ok := errors.AsType[*registry.Error](err); ok {
		explanation.Status = uint32(registryErr.Status)
		explanation.Code = registryErr.Code
		explanation.Message = registryErr.Message
	}
	return explanation
}

// refToName returns the ref that the explanation of err names. That is usually ref, for which the error occurred.
func refToName(ref catalog.Ref, err error) catalog.Ref {
	if hasType[*PrivateError](err) {
		return catalog.Ref{Repository: registry.HeldRepository} // The registry refuses fanout's own repository.
	}
	if refused, ok := errors.AsType[*RefusedError](err); ok {
		return refused.Ref // This may be another one of the tags that move together.
	}
	if registryErr, ok := errors.AsType[*registry.Error](err); ok && ref == (catalog.Ref{}) {
		return catalog.Ref{Repository: registryErr.Repository}
	}
	return ref
}

// ExplainWithError is like Explain without a ref, but also stores the text of the error in the explanation. It
// is for reports that have no other field for the error.
func (x *Explainer) ExplainWithError(err error) *treev1.Trouble {
	var noRef catalog.Ref
	t := x.Explain(noRef, err)
	t.Error = wording.Error(err)
	return t
}

// Summarize returns the result of Describe as plain text.
func (x *Explainer) Summarize(err error) string { return x.Describe(err).GetText() }

// Describe summarizes an error in one sentence. Every text about an error that people read begins with this
// sentence. The complete error appears in JSON documents and in the log.
func (x *Explainer) Describe(err error) *sentence.Sentence {
	var statusErr interface{ GRPCStatus() *status.Status }
	// An error with a gRPC status was already written for people, so quote it. The exception is a
	// SourcesError, which collects the errors of several sites and still needs a summary.
	if errors.As(err, &statusErr) && !errors.As(err, new(*transfer.SourcesError)) {
		return sentence.Quote(wording.Of(err))
	}
	var noRef catalog.Ref
	return Summary(x.Explain(noRef, err))
}

// CallerError converts an error to the gRPC error that the caller of a command receives. The message is the
// one-sentence summary, and the details contain the whole explanation with the fix.
//
// It returns err unchanged if err is nil, if ctx has ended, or if err already has a gRPC status, which means
// that it was written for callers.
func (x *Explainer) CallerError(ctx context.Context, ref catalog.Ref, err error) error {
	var statusErr interface{ GRPCStatus() *status.Status }
	if err == nil || ctx.Err() != nil || errors.As(err, &statusErr) {
		return err
	}
	if refusal, ok := errors.AsType[*catalog.Refusal](err); ok {
		// The message of the refusal already contains the reason and the fix.
		return status.Error(codes.FailedPrecondition, refusal.Message)
	}

	explanation := x.Explain(ref, err)
	code := codes.FailedPrecondition
	if errors.Is(err, registry.ErrUnavailable) || explanation.GetCause() == cause.NoLeader {
		code = codes.Unavailable
	}

	st := status.New(code, explanation.GetSummary())
	if detailed, err := st.WithDetails(explanation); err == nil {
		st = detailed
	}
	return st.Err()
}

// markMissingAccount wraps err in a noAccountError if an external registry has denied access, and no account is
// configured for it. It returns other errors unchanged.
func (x *Explainer) markMissingAccount(err error) error {
	lacksAccount := x.Config.Registry.Type != "embedded" && x.Config.Registry.Username == ""
	if lacksAccount && isAccessDenied(err) {
		return &noAccountError{Err: err}
	}
	return err
}

// markConnectedSources looks at the silent sources of err: the sites that were asked for content and sent
// nothing. If all of them are still connected, it wraps err with errSourceConnected, so that the fix does not
// advise to start their agents. Otherwise it returns err unchanged.
func (x *Explainer) markConnectedSources(err error) error {
	silent := transfer.SilentSites(err)
	if len(silent) == 0 || x.Roster == nil {
		return err
	}

	roster := x.Roster()
	connected := roster.Members
	// Count the parents as connected only while the group is attached. Otherwise Parents lists only the last
	// known peers.
	isAttached := roster.Parent != ""
	if isAttached {
		connected = slices.Concat(connected, roster.Parents)
	}

	for _, site := range silent {
		if !slices.ContainsFunc(connected, func(p tree.Peer) bool { return p.Site == site }) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", errSourceConnected, err)
}

// HarborSetup returns the command line of "fanoutctl harbor setup", which gives the agent what it lacks in
// Harbor. The command also updates the agent's configuration in each of these cases:
//
//   - updateConfig is true.
//   - The configuration has no account.
//   - The site belongs to headquarters, and its configuration has no webhook.
func (x *Explainer) HarborSetup(updateConfig bool) string {
	cfg := x.Config
	lacksAccount := cfg.Registry.Username == ""
	lacksWebhook := cfg.Headquarters() && cfg.Webhook.URL == ""
	return harbor.SetupCommand(cfg.Registry.URL, x.ConfigFile, updateConfig || lacksAccount || lacksWebhook)
}

// FixFor returns the current fix for a ref that is not delivered because of the named cause. The cause must be
// in All.
func (x *Explainer) FixFor(cause string, ref catalog.Ref) *sentence.Sentence {
	i := slices.IndexFunc(All, func(c Cause) bool { return c.Name == cause })
	return All[i].fixTemplate().fill(x.placeholders(ref))
}

// ProjectHere returns the project to which a repository belongs in this site's registry. That is the first
// part of the name that the repository has there.
func (x *Explainer) ProjectHere(repo string) string {
	return naming.ProjectOf(x.Names.Rules.Name(repo))
}

// placeholders returns the values of the placeholders that do not depend on the error.
func (x *Explainer) placeholders(ref catalog.Ref) values {
	v := values{
		"{ref}":          ref.Repository,
		"{repository}":   ref.Repository,
		"{there}":        x.Names.Rules.Name(ref.Repository), // the repository's name in the registry
		"{project}":      x.ProjectHere(ref.Repository),
		"{registry}":     x.Address,
		"{certified}":    sentence.New("the-registry", "the registry"), // the server that presented a certificate
		"{storage}":      x.Address,
		"{disk}":         x.Config.DataDir,
		"{username}":     x.Config.Registry.Username,
		"{passwordFile}": x.Config.Registry.PasswordFile,
		"{site}":         x.Config.Site,
		"{setup}":        x.HarborSetup(true /* updateConfig */),
		"{group}":        x.Config.Group,
		"{parent}":       cmp.Or(grouppath.Parent(x.Config.Group), x.Config.Group),
		"{source}":       "", // the site that sent wrong bytes, as an argument of a command

		"{repositories}": x.ToCreate(cause.NoRepository, ref.Repository, maxToCreate),
		"{projects}":     x.ToCreate(cause.NoProject, ref.Repository, maxToCreate),
	}

	if ref.Tag != "" {
		v["{ref}"] = ref.String()
	}
	if x.Config.Registry.Type == "embedded" {
		v["{storage}"] = x.Config.Registry.Data
	}
	return v
}

// addDetails adds to vals the values of the placeholders that depend on the error. c is the cause of err.
//
// The placeholders {figures} and {said} are details, which appear in parentheses at the end of a summary.
// {said} quotes the error.
func (x *Explainer) addDetails(vals values, c Cause, err error) {
	x.addRegistryDetails(vals, err)
	addSourceDetails(vals, err)
	addVerdictDetails(vals, err)
	x.addFigures(vals, c, err)

	if strings.Contains(c.summary, "{said}") {
		vals["{said}"] = quoteError(err)
	} else if c.Name == "content-invalid" && vals["{figures}"] == nil {
		vals["{figures}"] = quoteError(err) // Nothing more specific is known about what is invalid.
	}
}

// addRegistryDetails adds the placeholders that name the part of the registry which err concerns.
func (x *Explainer) addRegistryDetails(vals values, err error) {
	// If the registry has redirected the request, the error concerns the target of the redirect.
	if redirect, ok := errors.AsType[*registry.RedirectError](err); ok {
		vals["{certified}"] = sentence.New("redirect-target", "%s, to which the registry redirects,", redirect.Host)
		vals["{registry}"] = redirect.Host
	}
	if damaged, ok := errors.AsType[*DamagedError](err); ok {
		vals["{file}"] = BlobFile(damaged.Blob)
	}
	if taken, ok := errors.AsType[*naming.TakenError](err); ok {
		vals["{owner}"] = taken.Owner
		vals["{there}"] = taken.Name
	}
	if tokens, ok := errors.AsType[*registry.TokenServiceError](err); ok {
		vals["{tokenService}"] = tokens.Service
	}
	if full, ok := errors.AsType[*DiskFullError](err); ok {
		vals["{storage}"] = sentence.New("disk-left", "%s, which has %s left",
			x.Config.Registry.Data, phrase.Bytes(full.FreeBytes))
	}
	if noRoom, ok := errors.AsType[*NoRoomError](err); ok {
		vals["{lacks}"] = phrase.Bytes(noRoom.MissingBytes)
	}
}

// addSourceDetails adds the placeholders that name the sites from which the content should have come.
func addSourceDetails(vals values, err error) {
	if older := transfer.OlderVersionOf(err); older != nil {
		vals["{older}"] = older.Site
		vals["{kind}"] = sentence.Quote(older.What)
	}
	if sites := transfer.SilentSites(err); len(sites) > 0 {
		vals["{silent}"] = strings.Join(sites, ", ")
	}
	if sites := transfer.FailingSites(err); len(sites) > 0 {
		vals["{failing}"] = strings.Join(sites, ", ")
	}
	if site := badSource(err); site != "" {
		vals["{source}"] = " " + site // The text has no space before the placeholder, which may stay empty.
	}
}

// addFigures adds the placeholder {figures}. If several errors in the chain have figures, the first match below
// wins.
func (x *Explainer) addFigures(vals values, c Cause, err error) {
	if damaged, ok := errors.AsType[*DamagedError](err); ok {
		vals["{figures}"] = damageFigures(damaged)
		return
	}
	if incomplete, ok := errors.AsType[*IncompleteError](err); ok {
		vals["{figures}"] = sentence.New("part-missing", "%s is missing", sentence.Quote(incomplete.MissingPart))
		return
	}
	if size, ok := errors.AsType[*SizeError](err); ok {
		vals["{figures}"] = sentence.Quote(size.What())
		return
	}
	if quota := x.quotaFigures(err); quota != nil {
		vals["{figures}"] = quota
		return
	}
	if private, ok := errors.AsType[*PrivateError](err); ok && c.Name == "holds-refused" {
		vals["{figures}"] = quoteError(private.Err)
		return
	}
	if redirect, ok := errors.AsType[*registry.RedirectError](err); ok && errors.Is(err, registry.ErrStorage) {
		vals["{figures}"] = sentence.Quote(redirect.Err.Error())
	}
}

// quotaFigures describes the use of the quota that err reports. It returns nil if err has no such figures.
func (x *Explainer) quotaFigures(err error) *sentence.Sentence {
	quota, ok := registry.QuotaOf(err)
	if !ok || quota.Limit == "" {
		return nil
	}

	if x.HeldBytes != nil {
		if held := x.HeldBytes(quota.Project); held > 0 {
			return sentence.New("quota-figures-held",
				"%s of %s, of which %s are held content, and %s more are needed",
				quota.Used, quota.Limit, phrase.Bytes(held), quota.Adding)
		}
	}
	return sentence.New("quota-figures", "%s of %s, and %s more are needed",
		quota.Used, quota.Limit, quota.Adding)
}

// damageFigures describes how a damaged blob differs from the expected one.
func damageFigures(damaged *DamagedError) *sentence.Sentence {
	if damaged.ActualSize == damaged.ExpectedSize {
		return sentence.New("wrong-bytes", "its bytes do not match its digest")
	}
	return sentence.New("damaged-figures", "%s of %s bytes", damaged.ActualSize, damaged.ExpectedSize)
}

// badSource returns the site that sent content with wrong bytes. It returns "" if that site is unknown.
func badSource(err error) string {
	var sourcesErr *transfer.SourcesError
	if !errors.As(err, &sourcesErr) {
		return ""
	}

	for i, err := range sourcesErr.Errs {
		site := sourcesErr.Sources[i].Site
		if site == "" {
			continue
		}
		if errors.Is(err, transfer.ErrBadSource) || errors.Is(err, transfer.ErrCorrupt) {
			return site
		}
	}
	return ""
}
