package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// promotion holds the request and the flags of a command that starts a rollout: "promote", or "release apply",
// which takes the images from a release file.
//
// Such a command usually calls StartRollout twice: as a dry run for the preview, and then to start the
// rollout. Either response may have Existing set. It means that an earlier command has started the same
// rollout, so none is started now.
type promotion struct {
	req *adminv1.StartRolloutRequest
	// plan is the value of --plan: a file, "-" for stdin, or the name of a plan that headquarters keeps.
	plan string

	// These are the values of --yes, --wait and --schema.
	yes    bool
	wait   bool
	schema bool
}

func (a *app) promoteCommand() *cobra.Command {
	p := &promotion{req: &adminv1.StartRolloutRequest{}}
	cmd := &cobra.Command{
		Use:   "promote REF… [--as TAG] [--to REPOSITORY] [--plan FILE]",
		Short: "Roll out tags in waves",
		Long: `Update each REF (REPOSITORY:TAG) to the image that headquarters has for it, or to the given digest
(REPOSITORY:TAG@sha256:…), group by group in the waves of a plan. All refs of one command are rolled
out together. Use --as to update another tag, and --to to update the tag in another repository; both
need no copy of the content. Signatures come along.

A push that is not published yet is published first. If that fails, or a registry at headquarters
can't be asked, the command fails; you can still promote a digest that was published earlier.

Before the rollout starts, the command shows what the groups serve now and what they will serve, the
waves, what has to be transferred and how long that takes, and which sites are unhealthy. On a
terminal it then asks for confirmation; in a script, use --yes. The rollout uses exactly the
digests that were shown, even if someone pushes to the tag in the meantime.

On a terminal, a preview of more than 30 sites starts with those that are not ready, and counts
the others. With --all, the preview lists every ref, group and site.

With --wait, the command watches the rollout like "fanoutctl rollout watch". If a rollout with the
same images and plan is running, it waits for that one, so a job can be repeated.
docs/release/rollouts.md describes plans. If TRACEPARENT is set, for example by a CI pipeline, the
promotion is recorded as part of that trace.

Exit codes with --wait: 0 succeeded; 1 failed, aborted or rolled back; 3 succeeded, except for
groups that were offline, skipped or failed; 5 timed out (--timeout), and the rollout continues.
If the images were promoted before, and a site refuses one now or has failed, the exit code is 3.
With --skip-offline, offline sites are named, and are no reason for exit code 3.`,
		Example: `  fanoutctl promote prod/web:2.0 --plan prod.yaml --dry-run
  fanoutctl promote prod/web:2.0 prod/api:2.0 --plan prod.yaml --yes --wait
  fanoutctl promote team/web:2.0 --as stable
  fanoutctl promote --schema > plan.schema.json`,
		Args: func(cmd *cobra.Command, given []string) error {
			if p.schema {
				return noArgs(cmd, given)
			}
			return argsBetween(1, unlimitedArgs, "at least one REF")(cmd, given)
		},
		ValidArgsFunction: a.completeRefs(unlimitedArgs),
		RunE: func(cmd *cobra.Command, args []string) error {
			if p.schema {
				_, err := io.WriteString(a.stdout, schemas.Plan)
				return err
			}

			if err := a.preparePromotion(p, args); err != nil {
				return err
			}
			return a.promote(cmd.Context(), p)
		},
	}

	f := cmd.Flags()
	f.StringVar(&p.req.As, "as", "", "tag to update, instead of the tag in REF")
	f.StringVar(&p.req.To, "to", "", "repository in which to update the tag, instead of the one in REF")
	f.StringVar(&p.plan, "plan", "", "file with the plan, - for stdin, or the name of a plan that headquarters keeps (default: the policy's plan, or one wave with all groups)")
	f.BoolVar(&p.req.DryRun, "dry-run", false, "show what would happen without starting the rollout")
	f.BoolVar(&p.yes, "yes", false, "start the rollout without asking for confirmation")
	f.BoolVar(&p.wait, "wait", false, "return when the rollout has ended")
	f.BoolVar(&p.req.Supersede, "supersede", false, "replace active rollouts of these refs")
	addSkipOfflineFlag(cmd, p)
	addDespiteRollbackFlag(cmd, p.req)
	addUrgentFlag(cmd, &p.req.Urgent)
	a.addFoldFlag(cmd, "list every ref, group and site in the preview")
	f.BoolVar(&p.schema, "schema", false, "print the JSON Schema of plans")
	a.completeFlag(cmd, "to", a.completeRepositories)
	a.completeFlag(cmd, "plan", a.completePlanOrFile)
	a.addOthersFlag(cmd, p.req)
	return cmd
}

// addDespiteRollbackFlag adds the flag --despite-rollback, which allows the promotion of images that were rolled
// back although a policy forbids it.
func addDespiteRollbackFlag(cmd *cobra.Command, req *adminv1.StartRolloutRequest) {
	cmd.Flags().StringVar(&req.DespiteRollback, "despite-rollback", "",
		"reason to promote images that were rolled back, although a policy forbids it; kept in the history")
}

// preparePromotion adds the refs in args and the plan to p.req. It checks everything that can be checked
// without an agent.
func (a *app) preparePromotion(p *promotion, args []string) error {
	for _, arg := range args {
		ref, err := parseRef(arg)
		if err != nil {
			return err
		}
		if !slices.Contains(p.req.Refs, ref) {
			p.req.Refs = append(p.req.Refs, ref)
		}
	}

	if p.req.GetAs() != "" && !registry.ValidTag(p.req.GetAs()) {
		what := fmt.Sprintf("--as %q is not a tag (letters, digits, and . _ -; at most 128)", p.req.GetAs())
		return wrongUsage(what, "" /* hint */)
	}
	if to := p.req.GetTo(); to != "" {
		// A repository is valid if it forms a valid ref with an arbitrary tag.
		if _, _, err := registry.ParseRef(to + ":x"); err != nil {
			return wrongUsage(fmt.Sprintf("--to %q is not a repository", to), "Write a repository without a tag, such as prod/web.")
		}
	}

	if err := a.checkCanConfirm(p, p.plan); err != nil {
		return err
	}
	return a.addPlanToRequest(p)
}

// addPlanToRequest puts the plan of --plan into p.req, either as the name of a stored plan or as a file's text.
func (a *app) addPlanToRequest(p *promotion) error {
	if p.plan == "" {
		return nil
	}
	if isPlanName(p.plan) {
		p.req.StoredPlan = p.plan
		return nil
	}

	planText, err := a.readInput(p.plan)
	if err != nil {
		return err
	}
	p.req.Plan = planText
	p.req.PlanName = p.plan
	if p.plan == "-" {
		p.req.PlanName = "stdin"
	}

	// The agent also checks the plan, but here errors are reported before the user is asked anything.
	_, err = plan.Parse(p.req.PlanName, planText, time.LoadLocation)
	return err
}

// checkCanConfirm returns an error if the rollout needs the user's confirmation and the user can't be asked.
// file is the command's input file. If it is "-", stdin is not available for the answer.
func (a *app) checkCanConfirm(p *promotion, file string) error {
	const hint = "Check the rollout with --dry-run, then start it with --yes."
	switch {
	case p.req.GetDryRun() || p.yes:
		return nil
	case !a.canAsk:
		return wrongUsage("confirmation is required, but this is not a terminal", hint)
	case file == "-":
		return wrongUsage("confirmation is required, but stdin is used for the file", hint)
	}
	return nil
}

// isPlanName reports whether the value of --plan is the name of a plan that headquarters keeps, and not a
// file. A value that looks like a path, or that names an existing file, is treated as a file.
func isPlanName(s string) bool {
	looksLikePath := strings.ContainsAny(s, `/\`) ||
		slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(s))
	if s == "-" || looksLikePath {
		return false
	}

	info, err := os.Stat(s)
	return err != nil || info.IsDir()
}

// wrongUsage returns an error with the exit code exitUsage. what describes the mistake. hint tells the user
// what to do, and may be empty.
func wrongUsage(what, hint string) error {
	return &exitError{code: exitUsage, text: what, hint: hint}
}

// readInput reads a file, or stdin if name is "-".
func (a *app) readInput(name string) ([]byte, error) {
	if name == "-" {
		return files.Read("stdin", a.stdin, plan.MaxBytes)
	}
	return files.ReadFileUpTo(name, plan.MaxBytes)
}

// promote previews a rollout, asks for confirmation unless --yes is set, and starts it. With --wait, it then
// follows the rollout until it ends.
func (a *app) promote(ctx context.Context, p *promotion) error {
	if p.req.SkipOffline && !p.wait {
		return wrongUsage("--skip-offline requires --wait", "Add --wait. The plan says what a rollout does about offline groups.")
	}

	// With --wait, a running rollout of the same images and plan is as good as a new one.
	p.req.AcceptRunning = p.wait
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if a.needsPreview(p) {
			return a.previewAndStartRollout(ctx, c, p)
		}
		return a.startAndReportRollout(ctx, c, p, nil /* previewWarnings */)
	})
}

// needsPreview reports whether the user gets a preview. Only --yes with JSON or YAML output skips it.
func (a *app) needsPreview(p *promotion) bool {
	return p.req.GetDryRun() || !p.yes || a.flags.output == "table"
}

// previewAndStartRollout prints the result of a dry run at the agent. Unless --dry-run is set, it then gets
// the user's confirmation, and starts the rollout.
func (a *app) previewAndStartRollout(ctx context.Context, c *client.Client, p *promotion) error {
	req := proto.CloneOf(p.req)
	req.DryRun = true
	// If the rollout exists already, the preview is the command's only call. So the preview must publish new
	// signatures and other referrers, unless the user has asked for --dry-run.
	req.PublishReferrers = !p.req.GetDryRun()
	preview, err := a.callStartRollout(ctx, c, req)
	if err != nil {
		return err
	}
	if preview.GetExisting() {
		return a.finishExisting(ctx, c, p, preview)
	}

	now := time.Now()
	doc := view.PromotionOf(preview, true /* dryRun */, &now)
	if p.req.GetDryRun() {
		return a.print(doc)
	}
	if err := a.printPreview(doc); err != nil {
		return err
	}
	if !p.yes {
		if err := a.confirmPromotion(ctx, p.req, doc.RolledBack, preview.GetSuperseded()); err != nil {
			return err
		}
	}

	// The real call must promote exactly the images that the user has seen.
	addPreviewedDigests(p.req, preview.GetRollout())
	return a.startAndReportRollout(ctx, c, p, doc.Warnings)
}

// printPreview prints a preview as text. With JSON or YAML output it uses stderr, because stdout is reserved
// for the document of the started rollout.
func (a *app) printPreview(doc document) error {
	if a.flags.output == "table" {
		return a.print(doc)
	}
	_, err := io.WriteString(a.stderr, a.textOf(doc, a.stderrCaps))
	return err
}

// startAndReportRollout starts the rollout and prints it. With --wait, it follows the rollout instead.
// previewWarnings are the warnings that the user has seen already.
func (a *app) startAndReportRollout(ctx context.Context, c *client.Client, p *promotion, previewWarnings []string) error {
	started, err := a.callStartRollout(ctx, c, p.req)
	if client.IsUnavailable(err) {
		return &advice.Error{
			What: c.Explain(err).Error(),
			Hint: "The rollout may have started anyway; to check, run: fanoutctl rollout list",
			Err:  err,
		}
	}
	if err != nil {
		return err
	}
	if started.GetExisting() {
		return a.finishExisting(ctx, c, p, started)
	}

	now := time.Now()
	doc := view.PromotionOf(started, false /* dryRun */, &now)
	a.printUnseenWarnings(p, doc.Warnings, previewWarnings, doc.RolledBack)
	if a.flags.output == "table" {
		doc.Warnings = nil // They are printed already.
	}

	if !p.wait {
		return a.print(doc)
	}
	fmt.Fprintf(a.stderr, "Rollout %s has started.\n", screen.Clean(doc.ID))
	rolloutErr := a.followRollout(ctx, c, doc.ID, awaitSuccess)
	return a.finishPromotion(ctx, c, p, started, rolloutErr)
}

// printUnseenWarnings prints on stderr the warnings about a started rollout that the user would otherwise miss.
func (a *app) printUnseenWarnings(p *promotion, warnings, previewWarnings []string, rolledBack []view.RolledBack) {
	switch {
	case a.flags.output == "table":
		wasPreviewed := func(warning string) bool { return slices.Contains(previewWarnings, warning) }
		a.printWarnings(slices.DeleteFunc(slices.Clone(warnings), wasPreviewed))
	case a.needsPreview(p):
		// The user has seen the preview on stderr.
	case p.wait:
		// There was no preview, and the document that is printed after the wait has no warnings.
		a.printWarnings(warnings)
	default:
		// The JSON or YAML document has the warnings. But nobody was asked about images that were rolled
		// back, so warn that they are promoted again.
		for _, list := range groupByRollout(rolledBack) {
			fmt.Fprintf(a.stderr, "Warning: %s\n", describeRolledBack(list))
		}
	}
}

// confirmPromotion asks the questions that follow a preview, and returns an error if the user declines:
//
//  1. May images that were rolled back be promoted again?
//  2. If the promotion takes refs from an active rollout (supersedes it), what happens to that rollout's other refs?
//  3. Should the rollout start?
func (a *app) confirmPromotion(
	ctx context.Context, req *adminv1.StartRolloutRequest,
	rolledBack []view.RolledBack, superseded []*adminv1.SupersededRollout,
) error {
	if err := a.confirmRolledBack(ctx, rolledBack); err != nil {
		return err
	}
	if err := a.askOthers(ctx, req, superseded); err != nil {
		return err
	}
	return a.confirm(ctx, "Start the rollout?", "the rollout was not started")
}

// startTimeout returns how long the start of a rollout may take. Headquarters asks its registries for the
// signatures of each image, so a request with many images gets ten times the usual timeout. A pattern or a
// release file can name hundreds of images, and always counts as many.
func startTimeout(req *adminv1.StartRolloutRequest) time.Duration {
	const fewImages = 16
	isPattern := func(ref string) bool { return strings.ContainsAny(ref, "*?[{") }
	hasManyRefs := len(req.GetRefs()) > fewImages
	if req.GetRelease() != nil || hasManyRefs || slices.ContainsFunc(req.GetRefs(), isPattern) {
		return 10 * client.ResponseTimeout
	}
	return client.ResponseTimeout
}

// callStartRollout calls StartRollout. If req asks for an urgent rollout and the result is not urgent, it prints a
// warning and clears req.Urgent.
func (a *app) callStartRollout(
	ctx context.Context, c *client.Client, req *adminv1.StartRolloutRequest,
) (*adminv1.StartRolloutResponse, error) {
	r, err := whileVerifierRuns(a, func() (*adminv1.StartRolloutResponse, error) {
		return client.CallWithin(a.withTrace(ctx), startTimeout(req), c.StartRollout, req)
	})
	if err == nil && req.GetUrgent() && !r.GetRollout().GetUrgent() {
		if r.GetExisting() {
			fmt.Fprintln(a.stderr, "Warning: the rollout exists already, and is not urgent. To raise its images, run: fanoutctl publish REF --urgent")
		} else {
			a.warnNotUrgent("the rollout")
		}
		req.Urgent = false
	}
	return r, err
}

// addPreviewedDigests adds the digests from the displayed preview to the refs in req, so that the rollout ignores
// pushes that happen after the preview.
func addPreviewedDigests(req *adminv1.StartRolloutRequest, displayed *catalogv1.Rollout) {
	// Items are the refs that the rollout changes, and Unchanged those that all groups serve already.
	items := slices.Concat(displayed.GetItems(), displayed.GetUnchanged())

	// The patterns of a release file may match more images by now, so list exactly the displayed ones.
	if req.GetRelease() != nil {
		req.Refs = nil
		for _, item := range items {
			source := item.GetSourceRepository() + ":" + item.GetSourceTag()
			req.Refs = append(req.Refs, source+"@"+item.GetTarget().GetDigest())
		}
		return
	}

	for i, ref := range req.GetRefs() {
		if strings.Contains(ref, "@") {
			continue // The user has given a digest.
		}
		for _, item := range items {
			source := item.GetSourceRepository() + ":" + item.GetSourceTag()
			digest := item.GetTarget().GetDigest()
			if source == ref && digest != "" {
				req.Refs[i] = ref + "@" + digest
			}
		}
	}
}

// confirmRolledBack asks whether images that were rolled back may be promoted again.
func (a *app) confirmRolledBack(ctx context.Context, list []view.RolledBack) error {
	if len(list) == 0 {
		return nil
	}
	return a.confirm(ctx, describeRolledBack(list)+".\nPromote it again?", "the rollout was not started")
}

// groupByRollout groups images by the rollout in which they were rolled back, in the order in which the
// rollouts first appear.
func groupByRollout(list []view.RolledBack) (out [][]view.RolledBack) {
	indexOf := map[string]int{}
	for _, image := range list {
		i, ok := indexOf[image.Rollout]
		if !ok {
			i = len(out)
			indexOf[image.Rollout] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], image)
	}
	return out
}

// describeRolledBack describes the first image in list, and counts the others. list must not be empty.
func describeRolledBack(list []view.RolledBack) string {
	text := screen.Clean(list[0].Text())
	if n := len(list); n > 1 {
		text += fmt.Sprintf(", and so were %d more", n-1)
	}
	return text
}
