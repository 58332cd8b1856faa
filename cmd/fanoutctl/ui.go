package main

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/ui"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) uiCommand() *cobra.Command {
	var port uint16
	var noBrowser bool
	cmd := &cobra.Command{
		Use:   "ui [GROUP]",
		Short: "Open the web page, with buttons for what you may do",
		Long: `Serve the web page on this machine until Ctrl-C, and open it in a browser. The page has your rights:
its buttons call the agent as your other commands do, and the audit log has your name.

The page listens on 127.0.0.1 only. The printed address works once, for the first browser that opens
it. For another browser, run the command again with --no-browser.

With GROUP, show only the sites of that group and of those below it. If you may view only your own
region, that is the default.`,
		Example:           "  fanoutctl ui\n  fanoutctl ui --no-browser --port 7403",
		Args:              argsBetween(0, 1, "at most one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				reader, err := newPageReader(ctx, c, strings.Join(args, ""))
				if err != nil {
					return err
				}

				// Record now whether the address belongs to one site or to a load balancer. withClient does
				// that only when its function returns, which here is when the user ends the command.
				a.peers.learn(ctx, c)

				page, err := ui.New(reader)
				if err != nil {
					return err
				}

				listener, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(int(port)))
				if err != nil {
					return &advice.Error{
						What: "can't serve the page: " + err.Error(),
						Hint: "Choose another --port, or leave it out.",
						Err:  err,
					}
				}

				fmt.Fprintf(a.stderr, "The page acts as %s at %s until you press Ctrl-C. This address works once:\n",
					screen.Clean(reader.User), c.Server())
				fmt.Fprintln(a.stdout, page.URL(listener.Addr()))
				if !noBrowser {
					// The browser must stay open when the command ends.
					go a.openBrowser(context.WithoutCancel(ctx), page.URL(listener.Addr()))
				}
				return page.Serve(ctx, listener)
			})
		},
	}

	cmd.Flags().Uint16Var(&port, "port", 0, "port on 127.0.0.1 (default: any free one)")
	cmd.Flags().BoolVar(&noBrowser, "no-browser", false, "only print the address")
	return cmd
}

// newPageReader returns the user's name and the connection through which the web page reads and changes the fabric.
// It returns an error if the user may not view the region. An empty region means all that the user may view.
func newPageReader(ctx context.Context, c *client.Client, region string) (*web.Reader, error) {
	agent := &ui.Agent{Client: c, Region: region}
	err := retryInRegion(ctx, c, &agent.Region, func() error {
		_, err := client.ReceiveOne(ctx, c.Tree, &adminv1.TreeRequest{Group: agent.Region})
		return err
	})
	if err != nil {
		return nil, err
	}

	v, err := agent.Version(ctx)
	if err != nil {
		return nil, err
	}
	agent.Group = v.GetGroup()
	roles, err := fetchAccess(ctx, c)
	return &web.Reader{User: roles.GetCaller(), Fabric: agent, Changes: agent}, err
}
