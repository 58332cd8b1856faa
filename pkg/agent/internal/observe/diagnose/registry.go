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

// fixLogin is the fix if the registry does not let the account in, and gives no other reason.
const fixLogin = "set registry.username and registry.passwordFile to an account that may log in, and registry.url to the registry"

// CheckRights tries everything that a delivery, a publish and a sweep need of the registry, in a repository of its own.
// What depends on a step that failed is left out.
func (d *Doctor) CheckRights(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()
	if err := d.Registry.Ping(ctx); err != nil {
		return []Check{d.registryFailed("registry", err, fixLogin)}
	}
	if d.Desired.Shadows(registry.ScratchRepository) {
		return []Check{pass("registry", "it answers and accepts the credentials; what else the account may do is not tried in shadow mode, "+
			"which changes nothing"), d.checkHolds(ctx)}
	}
	return append([]Check{pass("registry", "it answers and accepts the credentials")}, d.tryRights(ctx)...)
}

// tryRights checks what the account may do.
func (d *Doctor) tryRights(ctx context.Context) []Check {
	image := testImage{registry: d.Registry, tag: registry.MarkerTag(d.Config.Site), blob: []byte(local.EmptyLayer)}
	fixGrant := "let the account push and pull in " + registry.ScratchRepository +
		" and in all repositories that are delivered"
	if d.Config.Registry.Type == registry.TypeHarbor {
		fixGrant = asAdministrator + d.Explainer.HarborSetup(false)
	}
	manifest := local.OwnManifest("io.fanout.doctor", d.Config.Site)
	steps := []struct {
		name, done string
		try        func() error
		fix        string
		required   bool // by the steps that follow
	}{
		{"registry: push a blob", "a blob was uploaded", func() error { return image.push(ctx) }, fixGrant, true},
		{"registry: push a manifest", "a manifest was pushed with a tag", func() error {
			return d.Registry.PutOwnManifest(ctx, registry.ScratchRepository, image.tag, manifest)
		}, fixGrant + "; no rule may make its tags immutable", true},
		{"registry: read", "the manifest and the blob were read back unchanged",
			func() error { return image.read(ctx, manifest) }, fixGrant, false},
		{"registry: list tags", "the tag is listed", func() error { return image.findTag(ctx) }, fixGrant, false},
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
			if step.required {
				return out
			}
		}
	}
	return append(out, d.checkListRepositories(ctx), d.checkDeleteTag(ctx, image.tag, fixGrant), d.checkHolds(ctx))
}

// testImage is the image that the check of rights pushes into the repository for checks, and reads back.
type testImage struct {
	registry *local.Registry
	tag      string
	blob     []byte
}

func (p testImage) push(ctx context.Context) error {
	if err := p.registry.EnsureRepository(ctx, registry.ScratchRepository); err != nil {
		return err
	}
	_, err := p.registry.PushBlob(ctx, registry.ScratchRepository, registry.DigestOf(p.blob), local.InMemory(p.blob))
	return err
}

func (p testImage) read(ctx context.Context, m registry.Manifest) error {
	if _, err := p.registry.Manifest(ctx, registry.ScratchRepository, m.Digest); err != nil {
		return err
	}
	digest := registry.DigestOf(p.blob)
	rc, err := p.registry.OpenBlob(ctx, registry.ScratchRepository, digest, 0, -1)
	if err != nil {
		return err
	}
	defer rc.Close()
	b, err := io.ReadAll(io.LimitReader(rc, int64(len(p.blob))+1))
	if err != nil {
		return err
	}
	if got := registry.DigestOf(b); got != digest {
		return fmt.Errorf("the blob came back as %s, not %s", got, digest)
	}
	return nil
}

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

func (d *Doctor) checkListRepositories(ctx context.Context) Check {
	const name = "registry: list repositories"
	const fix = "let the account read the registry's catalog, or name the repositories in registry.repositories: " +
		"the sweep needs the list to find pushes without a notification"
	for _, err := range d.Registry.Repositories(ctx) {
		switch {
		case err == nil:
		case !causes.Refuses(err):
			return d.registryFailed(name, err, fix)
		case !d.Config.Headquarters():
			return pass(name, "the registry refuses it; only headquarters needs it")
		case d.Config.Registry.Repositories == "":
			return Fail(name, d.Explainer.Summarize(err), fix).withError(err) // the registry accepted the credentials before
		case !d.Publisher.PolledAt().IsZero():
			return Warn(name, "the registry refuses it and sends no notifications, so pushes to repositories that "+
				"registry.repositories does not name are never found",
				"let the registry send notifications, or name all repositories")
		}
		break // the first one is enough
	}
	return pass(name, "repositories are listed, or named in registry.repositories")
}

// checkDeleteTag also cleans up.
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
	case d.Config.Registry.Type == registry.TypeHarbor:
		fixGrant = asAdministrator + d.Explainer.HarborSetup(false)
	}
	return d.registryFailed(name, err, fixGrant+until)
}

// missingRepositoryCheck is the check of a push that failed because a person must create something first.
func (d *Doctor) missingRepositoryCheck(ctx context.Context, name string, err error) Check {
	d.Explainer.NoteMissing(registry.ScratchRepository, err)
	d.Missing.Search(ctx)
	return Fail(name, d.Explainer.Summarize(err), d.fixMissing(registry.ScratchRepository)).withError(err).
		withCause(d.Explainer.MissingCause())
}

func (d *Doctor) fixMissing(repo string) string {
	return "create " + d.Explainer.ToCreate(d.Explainer.MissingCause(), repo, reconciler.MaxSearched).GetText() + " in " + d.Explainer.Address
}

// CheckMissing lists what a person must create, unless the check of a push has done so.
func (d *Doctor) CheckMissing(ctx context.Context) []Check {
	if len(d.Explainer.Missing.All()) == 0 {
		return nil
	}
	d.Missing.Search(ctx)
	if len(d.Explainer.Missing.All()) == 0 || d.Explainer.Missing.Has(registry.ScratchRepository) {
		return nil
	}
	return []Check{Fail("registry: repositories",
		"the registry lacks some that this site needs, and the agent can't create them", d.fixMissing("")).
		withCause(d.Explainer.MissingCause())}
}

// CheckNotifications makes the checks of Harbor, and that of the notifications of any registry.
func (d *Doctor) CheckNotifications(ctx context.Context) []Check {
	checks := d.CheckHarbor(ctx)
	projectsHaveWebhooks := slices.ContainsFunc(checks, func(c Check) bool { return c.Name == projectWebhooksCheckName && c.State == CheckOK })
	return append(checks, d.CheckWebhooks(projectsHaveWebhooks))
}

// CheckWebhooks checks whether the registry's notifications arrive and are accepted. set means that each project of Harbor
// has a webhook: the first notification comes with the next push.
func (d *Doctor) CheckWebhooks(projectsHaveWebhooks bool) Check {
	const name = "webhooks"
	if r := d.Publisher.Webhooks.Refusal(); r.Count > 0 {
		return refusedWebhooks(name, r.Since,
			fmt.Sprintf("%s, the last one because %s", phrase.Count(r.Count, "webhook"), r.Why), r.Kind)
	}
	if at := d.Publisher.PolledAt(); !at.IsZero() {
		situation := "the registry sends none, so a push is found by the next sweep"
		advice := ". Let the registry send them to /hooks/distribution"
		switch {
		case projectsHaveWebhooks && d.Publisher.Webhooks.AcceptedSince(time.Time{}):
			situation = "none has arrived for the last push that a sweep found"
			advice = ""
		case projectsHaveWebhooks:
			situation = "none has arrived yet; the first one comes with the next push"
			advice = ""
		case d.Config.Registry.Type == registry.TypeHarbor:
			advice = ". To have them, run: " + d.Explainer.HarborSetup(false)
		}
		return pass(name, fmt.Sprintf("%s; sweeps begin every %s, the last at %s%s", situation, d.Config.Sweep.Interval,
			overview.FormatTime(wording.Timestamp(at)), advice))
	}
	return pass(name, "none was refused lately")
}

// refusedWebhooks is the check if webhooks are refused. kind is that of the last one; agents of earlier versions
// don't report it.
func refusedWebhooks(name string, since time.Time, detail, kind string) Check {
	fix := "check what the registry is configured to send to /hooks/distribution or /hooks/harbor"
	if kind == telemetry.RefusedSecret {
		fix = publish.CompareSecret
	}
	return Warn(name, fmt.Sprintf("refused since %s: %s; pushes are found only by the sweep",
		overview.FormatTime(wording.Timestamp(since)), detail), fix)
}

// CheckWebhooksBelow returns a check for each site below this group whose agent refuses webhooks. Only a root knows
// them; members of the group are asked themselves.
func (d *Doctor) CheckWebhooksBelow() (out []Check) {
	for _, h := range d.Node.Health().Sites {
		if h.GetGroup() != d.Config.Group && h.GetWebhookRefusal() != "" {
			out = append(out, refusedWebhooks("webhooks of "+h.GetSite(), h.GetWebhooksRefusedSince().AsTime(),
				h.GetWebhookRefusal(), h.GetWebhookRefusalKind()))
		}
	}
	return out
}

// CheckExisting reports how many images from before fanout are not published.
func (d *Doctor) CheckExisting() Check {
	const name = "images from before fanout"
	if n := uint64(d.Existing.Images.Load()); n > 0 {
		return Warn(name, view.ExistingText(n), "run "+problem.KindOf(cause.ExistingImages).Command).withCause(cause.ExistingImages)
	}
	if !d.hasListedRepositories() {
		return Unknown(name, "the agent could not list the registry's repositories")
	}
	return pass(name, "none is left unpublished").withCause(cause.ExistingImages)
}

// CheckPushes checks whether this registry of headquarters has pushes that are not published.
func (d *Doctor) CheckPushes() Check {
	const name = "pushes"
	pending := d.Refs.AllUnpublished()
	if len(pending) == 0 {
		if at := d.Publisher.PolledAt(); !at.IsZero() {
			return pass(name, "all that the registry had at "+overview.FormatTime(wording.Timestamp(at))+" are published; newer ones are not known")
		}
		if !d.hasListedRepositories() {
			return pass(name, "all known pushes are published; newer ones are not known")
		}
		return pass(name, "all known pushes are published")
	}
	ids := slices.Sorted(maps.Keys(pending))
	var texts, fixes []string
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
	if len(fixes) == 0 {
		return Warn(name, strings.Join(texts, "; "), "wait: the agent tries again by itself")
	}
	check := Warn(name, strings.Join(texts, "; "), strings.Join(fixes, "; "))
	for _, id := range ids {
		if t := pending[id].GetTrouble(); t.GetMend() != "" && !causes.IsPullRule(t) { // else it waits for its scan or signature
			check.State = CheckFail
			check.cause = cmp.Or(check.cause, causes.Exact(t))
		}
	}
	return check
}
