package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file implements "fanoutctl release". A release file names a product, its version, its images and a
// plan. Headquarters recognizes a file by its checksum, so applying the same file again starts no second
// rollout. It answers with the earlier rollout instead, which reportEarlierRollout then prints.

func (a *app) releaseCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "release",
		Short: "Roll out a product from a release file",
		Long: `A release file lists the images of one version of a product, and the plan by which they reach the
groups. Keep it in git, so that each release is reviewed. docs/reference/files.md has its keys.`,
		Example: `  fanoutctl release diff -f shop.yaml
  fanoutctl release apply -f shop.yaml --yes --wait
  fanoutctl release status -f shop.yaml`,
	}, a.releaseApplyCommand(), a.releaseDiffCommand(), a.releaseStatusCommand(),
		a.schemaCommand("release", "a release file", schemas.Release))
}

// addReleaseFileFlag adds the required flag --file, which names the release file.
func addReleaseFileFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVarP(file, "file", "f", "", "file with the release, or - for stdin (required)")
	requireFlags(cmd, "file")
}

const againFlagHelp = "release the file again, although it was released before"

func (a *app) releaseApplyCommand() *cobra.Command {
	p := &promotion{req: &adminv1.StartRolloutRequest{}}
	var file string
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Start the rollout of a release, or continue it",
		Long: `Roll out the images in FILE together, like "fanoutctl promote". The first time, tags and patterns are
resolved to digests, which the rollout keeps. Applying the same file again starts nothing: it shows the
rollout, and with --wait it waits for its end. A changed file is a new release; if the last one is still
under way, --supersede replaces it, and --others says what happens to the images that it has released to
some groups.

An earlier release doesn't come back by itself when an old file is applied again, or after its rollout
was aborted or rolled back: for that, use --again.

Exit codes: 0 started, continues, or succeeded before; 1 failed, aborted or rolled back. With --wait:
3 succeeded, except for groups that were offline, skipped or failed; 5 timed out (--timeout), and the
rollout continues. With --skip-offline, offline sites are named, and are no reason for exit code 3.`,
		Example: `  fanoutctl release apply -f shop.yaml
  fanoutctl release apply -f shop.yaml --yes --wait --timeout 2h`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.prepareRelease(p.req, file); err != nil {
				return err
			}
			if err := a.checkCanConfirm(p, file); err != nil {
				return err
			}
			return a.promote(cmd.Context(), p)
		},
	}

	addReleaseFileFlag(cmd, &file)
	f := cmd.Flags()
	f.BoolVar(&p.req.DryRun, "dry-run", false, "show what would happen without starting the rollout")
	f.BoolVar(&p.yes, "yes", false, "start the rollout without asking for confirmation")
	f.BoolVar(&p.wait, "wait", false, "return when the rollout has ended")
	f.BoolVar(&p.req.Supersede, "supersede", false, "replace the active rollout of this product, and those of the same refs")
	f.BoolVar(&p.req.Again, "again", false, againFlagHelp)
	addSkipOfflineFlag(cmd, p)
	addDespiteRollbackFlag(cmd, p.req)
	addUrgentFlag(cmd, &p.req.Urgent)
	a.addFoldFlag(cmd, "list every ref, group and site in the preview")
	a.addOthersFlag(cmd, p.req)
	return cmd
}

// prepareRelease reads a release file, and fills in the request that starts its rollout.
func (a *app) prepareRelease(req *adminv1.StartRolloutRequest, file string) error {
	data, err := a.readInput(file)
	if err != nil {
		return err
	}

	name := inputName(file)
	release, err := plan.ParseRelease(name, data, time.LoadLocation)
	if err != nil {
		return err
	}

	req.Refs = release.Refs
	req.As = release.As
	req.StoredPlan = release.StoredPlan
	req.Release = &catalogv1.ReleaseFile{Name: release.Name, Version: release.Version, Sha256: release.Sum, Notes: release.Notes}
	if release.Plan != nil {
		// The plan is written in the release file, so send the whole file.
		req.Plan = data
		req.PlanName = name
	}
	return nil
}

// describeReplacedImages returns a message that names the images of a successful release that have since been
// replaced at some sites, and explains how to release them again. It returns "" if no image was replaced.
func describeReplacedImages(resp *adminv1.RolloutsResponse) string {
	refs := view.ChangedSince(resp)
	if len(refs) == 0 {
		return ""
	}

	rollout := resp.GetRollouts()[0]
	release := rollout.GetRelease()
	text := fmt.Sprintf("Release %s %s succeeded with rollout %s, but other images replaced %s since.",
		release.GetName(), release.GetVersion(), rollout.GetId(), strings.Join(refs, ", "))
	return screen.Clean(text) + releaseAgainHint
}

const releaseAgainHint = "\nTo release the same file again, run: fanoutctl release apply -f FILE --again"

func (a *app) releaseDiffCommand() *cobra.Command {
	// The diff is a dry run of the rollout. With Supersede, an active rollout of the same refs does not prevent it.
	req := &adminv1.StartRolloutRequest{DryRun: true, Supersede: true}
	var file string
	cmd := &cobra.Command{
		Use:   "diff -f FILE",
		Short: "Show what a release would change",
		Long: `Show the images in FILE whose version differs from what the groups have now: by wave, with the version
and the build date that the images name. The command warns if the release goes back to older images.
Nothing is changed.

Exit codes: 0 no difference, 4 different.`,
		Example: `  fanoutctl release diff -f shop.yaml
  fanoutctl release diff -f shop.yaml -o json`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.prepareRelease(req, file); err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.releaseDiff(ctx, c, req)
			})
		},
	}

	addReleaseFileFlag(cmd, &file)
	cmd.Flags().BoolVar(&req.Again, "again", false, "compare with a new release of the file, although it was released before")
	return cmd
}

// releaseDiff sends the dry run req, and prints what the release would change. It returns an error with the exit
// code if there is a difference.
func (a *app) releaseDiff(ctx context.Context, c *client.Client, req *adminv1.StartRolloutRequest) error {
	r, err := a.callStartRollout(ctx, c, req)
	if err != nil {
		return err
	}

	// If the release has succeeded before and differs now, name the images that were replaced since. An error
	// is ignored: the output then only lacks this reason for the difference.
	doc := view.ReleaseDiffOf(req.GetRelease(), r)
	if doc.Different && doc.Phase == catalog.RolloutSucceeded {
		if earlier, err := getRollouts(ctx, c, doc.Rollout); err == nil {
			doc.ChangedSince = view.ChangedSince(earlier)
		}
	}

	if err := a.print(doc); err != nil {
		return err
	}
	if doc.Different {
		return &exitError{code: exitNotEqual}
	}
	return nil
}

func (a *app) releaseStatusCommand() *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "status -f FILE",
		Short: "Show where a release is",
		Long: `Show the rollout that was started from FILE, like "fanoutctl rollout show".

Exit codes: 0 succeeded; 1 failed, aborted or rolled back; 3 succeeded, except for groups that were
offline, skipped or failed; 4 not applied, or not at its end yet.`,
		Example: `  fanoutctl release status -f shop.yaml
  fanoutctl release status -f shop.yaml -o json | jq -r .phase`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := &adminv1.StartRolloutRequest{}
			if err := a.prepareRelease(req, file); err != nil {
				return err
			}
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.releaseStatus(ctx, c, req.GetRelease())
			})
		},
	}
	addReleaseFileFlag(cmd, &file)
	return cmd
}

// releaseStatus finds the newest rollout that was started from a release file, and prints it. It returns an
// error with the exit code for the state of that rollout, or for the lack of one.
func (a *app) releaseStatus(ctx context.Context, c *client.Client, release *catalogv1.ReleaseFile) error {
	newestOfFile, newestOfProduct, err := findReleaseRollouts(ctx, c, release)
	if err != nil {
		return err
	}
	if newestOfFile != nil {
		return a.printRelease(ctx, c, newestOfFile.GetId(), newestOfProduct)
	}

	notApplied := &exitError{
		code: exitNotEqual,
		text: fmt.Sprintf("no rollout of release %s %s is known", release.GetName(), release.GetVersion()),
		hint: "To see what it would change, run: fanoutctl release diff -f FILE",
	}
	if newestOfProduct != nil {
		notApplied.text += fmt.Sprintf("; the last one is %s, whose rollout %s is %s",
			newestOfProduct.GetRelease().GetVersion(), newestOfProduct.GetId(), newestOfProduct.GetPhase())
	}
	return notApplied
}

// findReleaseRollouts returns the newest rollout of exactly this release file, and the newest rollout of any
// file for the same product. Each is nil if there is none.
func findReleaseRollouts(
	ctx context.Context, c *client.Client, release *catalogv1.ReleaseFile,
) (newestOfFile, newestOfProduct *catalogv1.Rollout, err error) {
	// The agent sends the newest rollouts first. Parts lets it send the list in several messages, so that it
	// need not leave out the oldest ones.
	req := &adminv1.RolloutsRequest{Archived: true, Parts: true}
	err = streamRollouts(ctx, c, req, func(r *adminv1.RolloutsResponse) error {
		for _, rollout := range r.GetRollouts() {
			isSameProduct := rollout.GetRelease().GetName() == release.GetName()
			if !isSameProduct {
				continue
			}
			if newestOfProduct == nil {
				newestOfProduct = rollout
			}
			if rollout.GetRelease().GetSha256() == release.GetSha256() {
				newestOfFile = rollout
				return errFound
			}
		}
		return nil
	})
	if newestOfFile != nil {
		return newestOfFile, newestOfProduct, nil // err is only errFound.
	}
	return nil, newestOfProduct, err
}

// errFound stops reading a stream of rollouts when the wanted one is found.
var errFound = errors.New("found")

// printRelease prints the rollout with the given ID. It returns an error with the exit code unless that
// rollout has succeeded in all groups. newestOfProduct is the newest rollout of the same product, which may be
// the same one.
func (a *app) printRelease(ctx context.Context, c *client.Client, id string, newestOfProduct *catalogv1.Rollout) error {
	resp, err := getRollouts(ctx, c, id)
	if err != nil {
		return err
	}
	doc, err := rolloutDocument(resp, id)
	if err != nil {
		return err
	}

	if newestOfProduct.GetId() != id {
		fmt.Fprintf(a.stderr, "A later release followed: %s, with rollout %s, which is %s.\n",
			screen.Clean(newestOfProduct.GetRelease().GetVersion()),
			screen.Clean(newestOfProduct.GetId()),
			screen.Clean(newestOfProduct.GetPhase()))
	} else if text := describeReplacedImages(resp); text != "" {
		fmt.Fprintln(a.stderr, text)
	}

	if err := a.print(doc); err != nil {
		return err
	}

	if !doc.Over() {
		return &exitError{code: exitNotEqual}
	}
	return rolloutVerdict(doc)
}
