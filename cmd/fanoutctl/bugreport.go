package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// bugReportIdleTimeout is how long a site may take to create its report, or to send one part of it over a
	// busy link.
	bugReportIdleTimeout = 2 * time.Minute

	// maxBugReportBytes is the size of the largest archive that is accepted from a site. It leaves room for
	// the larger reports of later versions.
	maxBugReportBytes = 16 << 20
)

func (a *app) bugReportCommand() *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "bug-report [SITE]",
		Short: "Save what a report of a bug needs from a site",
		Long: `Save a site's versions, configuration, checks, problems, recent log, metrics and Go profiles in one
archive of at most 1 MiB. The site removes keys, passwords and tokens before it sends the archive.

SITE is a site of the agent's group or of a group below. It needs no open port. Without SITE, the
report is about the agent itself. You need the role operator for the site's group.`,
		Example: `  fanoutctl bug-report sz-a
  fanoutctl bug-report sz-a --out - | tar -xz`,
		Args:              argsBetween(0, 1, "at most one SITE"),
		ValidArgsFunction: a.completeSites(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &adminv1.BugReportRequest{ClientVersion: clientVersion()}
			if len(args) > 0 {
				req.Site = args[0]
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				site, archive, err := fetchBugReport(ctx, c, req)
				if err != nil {
					return err
				}
				return a.saveBugReport(site, archive, file)
			})
		},
	}

	cmd.Flags().StringVar(&file, "out", "", "file to write, or \"-\" for stdout (default fanout-SITE-TIME.tar.gz)")
	return cmd
}

// fetchBugReport downloads the archive of a bug report. It also returns the name of the site, escaped for use
// in a file name.
func fetchBugReport(
	ctx context.Context, c *client.Client, req *adminv1.BugReportRequest,
) (site string, archive []byte, err error) {
	err = client.ReceiveEach(ctx, bugReportIdleTimeout, c.BugReport, req, func(r *adminv1.BugReportResponse) error {
		site = url.PathEscape(r.GetSite())
		archive = append(archive, r.GetData()...)
		if len(archive) > maxBugReportBytes {
			return fmt.Errorf("the report of %s is too large", site)
		}
		return nil
	})

	if errors.Is(err, client.ErrNoAnswer) {
		err = fmt.Errorf("the site has sent nothing for %s; try again, or run this command on its machine", bugReportIdleTimeout)
	}
	return site, archive, err
}

// saveBugReport writes the archive to file, or to stdout if file is "-". If file is empty, it makes up a name
// from the site and the current time.
func (a *app) saveBugReport(site string, archive []byte, file string) error {
	write := func(w io.Writer) error {
		_, err := w.Write(archive)
		return err
	}

	if file == "-" {
		return write(a.stdout)
	}

	if file == "" {
		file = fmt.Sprintf("fanout-%s-%s.tar.gz", site, time.Now().UTC().Format("20060102-150405"))
	}
	if err := replaceFile(file, write); err != nil {
		return err
	}
	return a.print(view.BugReport{SchemaVersion: view.SchemaVersion, Site: site, File: file, Bytes: int64(len(archive))})
}
