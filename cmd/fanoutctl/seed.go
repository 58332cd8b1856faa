package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/seed"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) seedCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "seed",
		Short: "Fill a group from a disk instead of over its link",
		Long: `Write the content that a group lacks to a disk, carry the disk there, and import it. Records still
come over the link, and their digests verify the disk. To keep the link from carrying the same content
meanwhile, give the group a budget of zero.`,
		Example: `  fanoutctl seed export --for hq/guangdong /mnt/disk/seed
  fanoutctl seed import /mnt/disk/seed`,
	}, a.seedExportCommand(), a.seedImportCommand())
}

func (a *app) seedExportCommand() *cobra.Command {
	var group string
	var earlierDisks []string
	cmd := &cobra.Command{
		Use:   "export --for GROUP DIR",
		Short: "Write the content that a group lacks to a disk",
		Long: `Write the blobs that GROUP and the groups below it lack to DIR, as an OCI layout, the newest images
first. Connect to an agent of headquarters, or of another group above GROUP. The agent of GROUP must have
connected to its parent once.

After an interruption, run the same command again. It checks the files on the disk, and replaces damaged
ones. If the disk is full, run it with the next disk and --after for each earlier one.
The exit code is 1 if the disk is full, or if something could not be read.`,
		Example: `  fanoutctl seed export --for hq/guangdong /mnt/disk1/seed
  fanoutctl seed export --for hq/guangdong --after /mnt/disk1/seed /mnt/disk2/seed`,
		Args:              argsBetween(1, 1, "one DIR"),
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			if group == "" {
				return &advice.Error{What: "--for needs a group, such as hq/guangdong", Usage: true}
			}

			doc, err := a.runSeed(cmd.Context(), args[0], func(ctx context.Context, job *seed.Job) (view.Seed, error) {
				return job.Export(ctx, group, earlierDisks)
			})
			switch {
			case err != nil:
				return err
			case doc.Left.Blobs > 0: // These blobs were left out, because they did not fit.
				return &exitError{
					code: exitFailed,
					text: "the disk is full",
					hint: fmt.Sprintf("It can be imported as it is. "+
						"For the rest, run the command with the next disk, and add --after %s\nIf you have to remove this disk first, "+
						"copy %s, and add --after with the copy.", args[0], filepath.Join(args[0], seed.InventoryFile)),
				}
			case len(doc.Problems) > 0:
				return &exitError{
					code: exitFailed,
					text: "some content is not on the disk",
					hint: "The disk can be imported as it is. To add that content, fix the cause and run the command again.",
				}
			}
			return nil
		},
	}

	cmd.Flags().StringVar(&group, "for", "", "group that gets the disk (required)")
	cmd.Flags().StringArrayVar(&earlierDisks, "after", nil,
		"directory of an earlier disk, or its file "+seed.InventoryFile+"; can be repeated")
	requireFlags(cmd, "for")
	return cmd
}

func (a *app) seedImportCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "import DIR",
		Short: "Import the content of a disk at a site",
		Long: `Give the agent's group the blobs in DIR that it lacks. One import serves all members of the group, and the
groups below it. The command names damaged and missing files, and ends with what must still come over the
link or from another disk. Disks can be imported in any order.

After an interruption, run the same command again. The exit code is 1 if the registry refused something,
or if the disk was written for another group and this one needed nothing from it.`,
		Example:           `  fanoutctl seed import /mnt/disk/seed`,
		Args:              argsBetween(1, 1, "one DIR"),
		ValidArgsFunction: completeFiles,
		RunE: func(cmd *cobra.Command, args []string) error {
			registryRefused := false
			doc, err := a.runSeed(cmd.Context(), args[0], func(ctx context.Context, job *seed.Job) (view.Seed, error) {
				result, refused, err := job.Import(ctx)
				registryRefused = refused
				return result, err
			})
			if err != nil {
				return err
			}

			if registryRefused {
				return &exitError{
					code: exitFailed,
					text: "the registry refused some content",
					hint: "Fix the cause, and run the command again.",
				}
			}

			// The disk was written for another group, and this group needed nothing from it.
			if doc.OtherGroup && doc.Copied.Blobs == 0 {
				return &exitError{
					code: exitFailed,
					text: screen.Clean("this agent belongs to " + doc.ImportedAt + ", and the disk is for " +
						strings.Join(doc.WrittenFor, ", ")),
					hint: "Run the import at an agent of that group, or name one with --server or --context.",
				}
			}
			return nil
		},
	}
}

// runSeed calls run, which exports to or imports from the seed disk in dir. It displays the progress
// meanwhile, and prints the result.
func (a *app) runSeed(
	ctx context.Context, dir string, run func(context.Context, *seed.Job) (view.Seed, error),
) (view.Seed, error) {
	if dir == "" {
		return view.Seed{}, errors.New("the name of the directory is empty")
	}

	var doc view.Seed
	copying := &seedProgress{app: a, dir: dir}
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		// Ask the agent for its group, which is part of the version response. Ignore PermissionDenied: a user
		// whose role covers only a lower group is denied this call, but may still export.
		agentInfo, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{})
		if err != nil && status.Code(err) != codes.PermissionDenied {
			return err
		}
		doc, err = run(ctx, &seed.Job{Agent: c.Seed(), Group: agentInfo.GetGroup(), Dir: dir, Progress: copying.show})
		return err
	})
	copying.close()

	if err != nil {
		if copying.hasBegun() {
			fmt.Fprintln(a.stderr, "What was copied is kept. To continue, run the same command again.")
		}
		return doc, err
	}
	return doc, a.print(doc)
}

// seedProgress displays how much was copied to or from the disk in dir. It displays nothing until there is
// something to copy.
type seedProgress struct {
	app *app
	dir string
	bar *progress // It is nil until the copying begins.
}

func (p *seedProgress) hasBegun() bool { return p.bar != nil }

// show displays that done of total bytes are copied.
func (p *seedProgress) show(done, total int64) {
	if total == 0 {
		return
	}
	if !p.hasBegun() {
		p.bar = p.app.newProgress([]string{p.dir}, false /* wait */)
	}

	const dirIndex = 0 // The progress has only one entry.
	text := "of " + view.Bytes(total)
	if p.bar.hasBars() {
		p.bar.show(dirIndex, float64(done)/float64(total), text, total-done)
		return
	}

	// announce skips repeated texts, so rounding down gives one line for every 10 percent.
	percent := 10 * (10 * done / total)
	p.bar.announce(dirIndex, fmt.Sprintf("%d%% %s", percent, text))
}

func (p *seedProgress) close() {
	if p.hasBegun() {
		p.bar.close()
	}
}
