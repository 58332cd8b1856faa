package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/demo"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) demoCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a demo fabric on this machine",
		Long: `Run nine sites in one process, each with its own registry on a loopback address: three at
headquarters, two provinces and four cities. The demo publishes a sample image and shows the tree
until every site has it.

Ctrl-C stops the demo and deletes its data. With --dir, the data is kept in that directory and
used again by the next run. DIR/fabric.json lists the name, group and addresses of each site.`,
		Example: `  fanoutctl demo
  fanoutctl demo --dir ~/fanout-demo`,
		Args: args(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return demo.Run(cmd.Context(), demo.Options{Dir: dir, Version: clientVersion(),
				Command: os.Args[0], Out: a.stdout, Show: a.showUntilSynced})
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "keep the data of the demo in this directory")
	return cmd
}

// errAllSynced ends a watch when all sites are up to date.
var errAllSynced = errors.New("all sites are synced")

// showUntilSynced publishes a ref, and shows the tree until every site has the ref and is synced.
func (a *app) showUntilSynced(ctx context.Context, server, ref string, sites int) error {
	a.flags.server = server
	frame, last := screen.NewFrame(a.stdout, a.out), ""
	draw := func(r *adminv1.TreeResponse) error {
		doc := view.TreeOf(r)
		if a.out.Terminal {
			return frame.Draw(a.textOf(doc, a.out))
		}
		line := doc.Summary()
		if line == last {
			return nil
		}
		last = line
		_, err := fmt.Fprintln(a.stdout, line)
		return err
	}
	return a.talk(ctx, func(ctx context.Context, c *client.Client) error {
		// The first watch ends when the ref is published, the second one when all sites are synced.
		publishing, published := context.WithCancelCause(ctx)
		defer published(nil)
		go func() {
			err := client.Each(ctx, 0, c.Publish, &adminv1.PublishRequest{Ref: ref, Wait: true}, func(*adminv1.PublishResponse) error { return nil })
			if err == nil {
				err = errAllSynced
			}
			published(err)
		}()
		watch := func(ctx context.Context, enough func(*adminv1.TreeResponse) bool) error {
			return client.Each(ctx, 0, c.Tree, &adminv1.TreeRequest{Watch: true}, func(r *adminv1.TreeResponse) error {
				if err := draw(r); err != nil {
					return err
				}
				if enough(r) {
					return errAllSynced
				}
				return nil
			})
		}
		err := watch(publishing, func(*adminv1.TreeResponse) bool { return false })
		if cause := context.Cause(publishing); cause != nil {
			err = cause
		}
		if !errors.Is(err, errAllSynced) {
			return err
		}
		var final *adminv1.TreeResponse
		err = watch(ctx, func(r *adminv1.TreeResponse) bool { final = r; return synced(r) == sites })
		if !errors.Is(err, errAllSynced) {
			return err
		}
		if !a.out.Terminal {
			_, err = fmt.Fprint(a.stdout, view.TreeOf(final).Text(view.Style{}))
			return err
		}
		return nil
	})
}

func synced(r *adminv1.TreeResponse) int {
	n := 0
	for _, g := range r.GetGroups() {
		for _, m := range g.GetMembers() {
			if states.OfSite(m) == states.Synced {
				n++
			}
		}
	}
	return n
}
