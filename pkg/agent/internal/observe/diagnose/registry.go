package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/view"
)

// fixLogin is the fix if the registry rejects the account without giving a more specific reason.
const fixLogin = "set registry.username and registry.passwordFile to an account that may log in, and registry.url to the registry"

// CheckRights tries each registry operation that a delivery, a publish or a sweep needs. It works in
// registry.ScratchRepository, which exists for this purpose. If a step fails, the steps that depend on it are
// skipped.
func (d *Doctor) CheckRights(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()

	if err := d.Registry.Ping(ctx); err != nil {
		return []Check{d.registryFailed("registry", err, fixLogin)}
	}

	if d.Desired.Shadows(registry.ScratchRepository) {
		return []Check{
			pass("registry",
				"it answers and accepts the credentials; what else the account may do is not tried in shadow mode, "+
					"which changes nothing"),
			d.checkHolds(ctx),
		}
	}
	return append([]Check{pass("registry", "it answers and accepts the credentials")}, d.tryRights(ctx)...)
}

// tryRights pushes a test image, reads it, lists it and deletes it. It returns a check for each step.
func (d *Doctor) tryRights(ctx context.Context) []Check {
	image := testImage{registry: d.Registry, tag: registry.MarkerTag(d.Config.Site), blob: []byte(local.EmptyLayer)}
	fixGrant := "let the account push and pull in " + registry.ScratchRepository +
		" and in all repositories that are delivered"
	if d.Config.Registry.Type == registry.TypeHarbor {
		fixGrant = asAdministrator + d.Explainer.HarborSetup(false /* updateConfig */)
	}

	manifest := local.OwnManifest("io.fanout.doctor", d.Config.Site)
	steps := []struct {
		name       string
		done       string // the detail if the step succeeds
		try        func() error
		fix        string
		isRequired bool // the later steps are skipped if this step fails
	}{
		{
			name:       "registry: push a blob",
			done:       "a blob was uploaded",
			try:        func() error { return image.push(ctx) },
			fix:        fixGrant,
			isRequired: true,
		},
		{
			name: "registry: push a manifest",
			done: "a manifest was pushed with a tag",
			try: func() error {
				return d.Registry.PutOwnManifest(ctx, registry.ScratchRepository, image.tag, manifest)
			},
			fix:        fixGrant + "; no rule may make its tags immutable",
			isRequired: true,
		},
		{
			name: "registry: read",
			done: "the manifest and the blob were read back unchanged",
			try:  func() error { return image.read(ctx, manifest) },
			fix:  fixGrant,
		},
		{
			name: "registry: list tags",
			done: "the tag is listed",
			try:  func() error { return image.findTag(ctx) },
			fix:  fixGrant,
		},
	}

	var out []Check
	for _, step := range steps {
		err := step.try()
		switch {
		case err == nil:
			out = append(out, pass(step.name, step.done))
		case d.Explainer.MustCreate(err):
			return append(out, d.missingRepositoryCheck(ctx, step.name, err))
		default:
			out = append(out, d.registryFailed(step.name, err, step.fix))
			if step.isRequired {
				return out
			}
		}
	}

	return append(out, d.checkListRepositories(ctx), d.checkDeleteTag(ctx, image.tag, fixGrant), d.checkHolds(ctx))
}

// testImage is the image that tryRights pushes into registry.ScratchRepository, and reads back.
type testImage struct {
	registry *local.Registry
	tag      string
	blob     []byte
}

// push creates the repository if necessary, and uploads the blob.
func (p testImage) push(ctx context.Context) error {
	if err := p.registry.EnsureRepository(ctx, registry.ScratchRepository); err != nil {
		return err
	}
	_, err := p.registry.PushBlob(ctx, registry.ScratchRepository, registry.DigestOf(p.blob), local.InMemory(p.blob))
	return err
}

// read fetches the manifest and the blob, and verifies the digest of the blob.
func (p testImage) read(ctx context.Context, m registry.Manifest) error {
	if _, err := p.registry.Manifest(ctx, registry.ScratchRepository, m.Digest); err != nil {
		return err
	}

	digest := registry.DigestOf(p.blob)
	const fromStart, toEnd = 0, -1
	rc, err := p.registry.OpenBlob(ctx, registry.ScratchRepository, digest, fromStart, toEnd)
	if err != nil {
		return err
	}
	defer rc.Close()

	// Read one byte more than expected, so that a blob that is too long gets another digest.
	b, err := io.ReadAll(io.LimitReader(rc, int64(len(p.blob))+1))
	if err != nil {
		return err
	}
	if got := registry.DigestOf(b); got != digest {
		return fmt.Errorf("the blob came back as %s, not %s", got, digest)
	}
	return nil
}

// findTag returns an error unless the registry lists the image's tag.
func (p testImage) findTag(ctx context.Context) error {
	for tag, err := range p.registry.Tags(ctx, registry.ScratchRepository) {
		if err != nil {
			return err
		}
		if tag == p.tag {
			return nil
		}
	}
	return fmt.Errorf("the tag %s:%s was pushed, but is not listed", registry.ScratchRepository, p.tag)
}

// checkListRepositories checks whether the registry lets the agent list its repositories. The sweep of
// headquarters needs that list to find pushes for which no webhook arrived. If the registry refuses the list,
// registry.repositories can name the repositories instead.
func (d *Doctor) checkListRepositories(ctx context.Context) Check {
	const name = "registry: list repositories"
	const fix = "let the account read the registry's catalog, or name the repositories in registry.repositories: " +
		"the sweep needs the list to find pushes without a notification"
	passed := pass(name, "repositories are listed, or named in registry.repositories")

	err := d.tryListRepositories(ctx)
	if err == nil {
		return passed
	}
	if !causes.Refuses(err) {
		return d.registryFailed(name, err, fix)
	}

	// The registry refuses the list.
	if !d.Config.Headquarters() {
		return pass(name, "the registry refuses it; only headquarters needs it")
	}
	if d.Config.Registry.Repositories == "" {
		// Do not use registryFailed, which could blame the login: the registry has already accepted the
		// credentials.
		return Fail(name, d.Explainer.Summarize(err), fix).withError(err)
	}
	if _, onlySweeps := d.lastPoll(); onlySweeps {
		return Warn(name, "the registry refuses it and sends no notifications, so pushes to repositories that "+
			"registry.repositories does not name are never found",
			"let the registry send notifications, or name all repositories")
	}
	return passed
}

// tryListRepositories requests the registry's list of repositories, and stops at the first entry.
func (d *Doctor) tryListRepositories(ctx context.Context) error {
	for _, err := range d.Registry.Repositories(ctx) {
		return err
	}
	return nil
}

// lastPoll reports whether sweeps, which read the whole registry, are the only way in which this agent finds
// pushes. If so, it also returns the time of the last sweep.
func (d *Doctor) lastPoll() (at time.Time, onlySweeps bool) {
	at = d.Publisher.PolledAt()
	return at, !at.IsZero()
}

// checkDeleteTag checks whether the account may delete tags. It deletes the tag of the test image, so it also
// cleans up after tryRights.
func (d *Doctor) checkDeleteTag(ctx context.Context, tag, fixGrant string) Check {
	const name = "registry: delete a tag"
	const until = "; until then deletions are not carried out in it"

	err := d.Registry.DeleteTag(ctx, registry.ScratchRepository, tag)
	switch {
	case err == nil:
		return pass(name, "the tag was deleted again")
	case errors.Is(err, registry.ErrUnsupported):
		return Warn(name, d.Explainer.Summarize(err),
			"enable deletion in the registry"+until+", and unused content stays").withError(err)
	}
	return d.registryFailed(name, err, fixGrant+until)
}

// missingRepositoryCheck returns the failed check for a push that the registry refused because a person must
// first create a project or a repository.
func (d *Doctor) missingRepositoryCheck(ctx context.Context, name string, err error) Check {
	d.Explainer.NoteMissing(registry.ScratchRepository, err)
	d.Missing.Search(ctx)
	return Fail(name, d.Explainer.Summarize(err), d.fixMissing(registry.ScratchRepository)).withError(err).
		withCause(d.Explainer.MissingCause())
}

// fixMissing returns the fix that lists the projects or repositories that a person must create. repo is a
// repository that is known to be missing, or "".
func (d *Doctor) fixMissing(repo string) string {
	toCreate := d.Explainer.ToCreate(d.Explainer.MissingCause(), repo, reconciler.MaxSearched)
	return "create " + toCreate.GetText() + " in " + d.Explainer.Address
}

// CheckMissing lists the projects or repositories that a person must create in the registry. It returns nil if
// none is missing, or if the failed test push of CheckRights has already listed them.
func (d *Doctor) CheckMissing(ctx context.Context) []Check {
	if len(d.Explainer.Missing.All()) == 0 {
		return nil
	}

	// Search again, since somebody may have created them by now.
	d.Missing.Search(ctx)
	if len(d.Explainer.Missing.All()) == 0 {
		return nil
	}
	if d.Explainer.Missing.Has(registry.ScratchRepository) {
		return nil // the test push of CheckRights has failed, and its check lists all that is missing
	}
	return []Check{Fail("registry: repositories",
		"the registry lacks some that this site needs, and the agent can't create them", d.fixMissing("" /* repo */)).
		withCause(d.Explainer.MissingCause())}
}

// CheckNotifications returns the checks of CheckHarbor, followed by the check of CheckWebhooks, which applies
// to every type of registry.
func (d *Doctor) CheckNotifications(ctx context.Context) []Check {
	checks := d.CheckHarbor(ctx)
	projectsHaveWebhooks := slices.ContainsFunc(checks, func(c Check) bool {
		return c.Name == projectWebhooksCheckName && c.State == CheckOK
	})
	return append(checks, d.CheckWebhooks(projectsHaveWebhooks))
}

// CheckWebhooks checks whether the registry's webhooks arrive and are accepted. projectsHaveWebhooks means
// that each project in Harbor has a webhook, so that the next push will send one.
func (d *Doctor) CheckWebhooks(projectsHaveWebhooks bool) Check {
	const name = "webhooks"
	if r := d.Publisher.Webhooks.Refusal(); r.Count > 0 {
		return refusedWebhooks(name, r.Since,
			fmt.Sprintf("%s, the last one because %s", phrase.Count(r.Count, "webhook"), r.Why), r.Kind)
	}

	if at, onlySweeps := d.lastPoll(); onlySweeps {
		situation, advice := d.explainNoWebhooks(projectsHaveWebhooks)
		return pass(name, fmt.Sprintf("%s; sweeps begin every %s, the last at %s%s",
			situation, d.Config.Sweep.Interval, overview.FormatTime(wording.Timestamp(at)), advice))
	}
	return pass(name, "none was refused lately")
}

// explainNoWebhooks describes why only sweeps find pushes. advice is empty if a person needs to do nothing.
func (d *Doctor) explainNoWebhooks(projectsHaveWebhooks bool) (situation, advice string) {
	if projectsHaveWebhooks {
		var beginningOfTime time.Time
		if d.Publisher.Webhooks.AcceptedSince(beginningOfTime) {
			return "none has arrived for the last push that a sweep found", ""
		}
		return "none has arrived yet; the first one comes with the next push", ""
	}

	const sendsNone = "the registry sends none, so a push is found by the next sweep"
	if d.Config.Registry.Type == registry.TypeHarbor {
		return sendsNone, ". To have them, run: " + d.Explainer.HarborSetup(false /* updateConfig */)
	}
	return sendsNone, ". Let the registry send them to /hooks/distribution"
}

// refusedWebhooks returns the warning for an agent that refuses webhooks. kind is the kind of the last
// refusal. It is empty for agents of earlier versions, which do not report it.
func refusedWebhooks(name string, since time.Time, detail, kind string) Check {
	fix := "check what the registry is configured to send to /hooks/distribution or /hooks/harbor"
	if kind == telemetry.RefusedSecret {
		fix = publish.CompareSecret
	}
	return Warn(name, fmt.Sprintf("refused since %s: %s; pushes are found only by the sweep",
		overview.FormatTime(wording.Timestamp(since)), detail), fix)
}

// CheckWebhooksBelow returns a warning for each site below this group whose agent refuses webhooks. Only the
// leader has the reports of these sites. The members of this group are left out, since doctor asks each of
// them directly.
func (d *Doctor) CheckWebhooksBelow() (out []Check) {
	for _, h := range d.Node.Health().Sites {
		if h.GetGroup() != d.Config.Group && h.GetWebhookRefusal() != "" {
			out = append(out, refusedWebhooks("webhooks of "+h.GetSite(), h.GetWebhooksRefusedSince().AsTime(),
				h.GetWebhookRefusal(), h.GetWebhookRefusalKind()))
		}
	}
	return out
}

// CheckExisting checks how many images that were in the registry before fanout was installed are still not
// published.
func (d *Doctor) CheckExisting() Check {
	const name = "images from before fanout"
	if n := uint64(d.Existing.Images.Load()); n > 0 {
		fix := "run " + problem.KindOf(cause.ExistingImages).Command
		return Warn(name, view.ExistingText(n), fix).withCause(cause.ExistingImages)
	}
	if !d.hasListedRepositories() {
		return Unknown(name, "the agent could not list the registry's repositories")
	}
	return pass(name, "none is left unpublished").withCause(cause.ExistingImages)
}

// CheckPushes checks whether this registry of headquarters has pushes that are not published. Such pushes are
// a warning, or a failure if a person must act.
func (d *Doctor) CheckPushes() Check {
	const name = "pushes"
	pending := d.Refs.AllUnpublished()
	if len(pending) == 0 {
		return pass(name, d.describeAllPublished())
	}

	ids := slices.Sorted(maps.Keys(pending))
	detail, fixes := d.describePushes(ids, pending)
	if len(fixes) == 0 {
		return Warn(name, detail, "wait: the agent tries again by itself")
	}

	check := Warn(name, detail, strings.Join(fixes, "; "))
	for _, id := range ids {
		if t := pending[id].GetTrouble(); needsPerson(t) {
			check.State = CheckFail
			check.cause = cmp.Or(check.cause, causes.Exact(t))
		}
	}
	return check
}

// describeAllPublished says that no known push is unpublished, and whether there may be unknown ones.
func (d *Doctor) describeAllPublished() string {
	if at, onlySweeps := d.lastPoll(); onlySweeps {
		polledAt := overview.FormatTime(wording.Timestamp(at))
		return "all that the registry had at " + polledAt + " are published; newer ones are not known"
	}
	if !d.hasListedRepositories() {
		return "all known pushes are published; newer ones are not known"
	}
	return "all known pushes are published"
}

// describePushes describes the first few unpublished pushes, and counts the others. ids are the sorted keys of
// pending. fixes has the distinct fixes of the described pushes.
func (d *Doctor) describePushes(ids []string, pending map[string]*treev1.PendingRef) (detail string, fixes []string) {
	var texts []string
	for _, id := range ids[:min(len(ids), overview.MaxPushesNamed)] {
		p := proto.CloneOf(pending[id])
		p.Site = d.Config.Site
		texts = append(texts, id+": "+overview.DescribePush(p).GetText())
		if fix := p.GetTrouble().GetMend(); fix != "" && !slices.Contains(fixes, fix) {
			fixes = append(fixes, fix)
		}
	}

	if more := len(ids) - len(texts); more > 0 {
		texts = append(texts, fmt.Sprintf("%d more", more))
	}
	return strings.Join(texts, "; "), fixes
}

// needsPerson reports whether a person must act on the cause that keeps a push from being published. That is so if
// the cause has a fix. A push that a pull rule or a verifier blocks is an exception: it may only wait for its scan or
// its signature.
func needsPerson(t *treev1.Trouble) bool {
	return t.GetMend() != "" && !causes.IsPullRule(t) && !causes.IsVerifierRefusal(t)
}
