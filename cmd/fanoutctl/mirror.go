package main

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/text/advice"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// registryQueryTimeout is how long a site may take to answer one call of queryRegistry.
const registryQueryTimeout = 15 * time.Second

func (a *app) mirrorCommand() *cobra.Command {
	var opts mirror.Options
	var dir string
	var script bool
	runtimes := strings.Join(mirror.Runtimes(), ", ")
	cmd := &cobra.Command{
		Use:   "mirror SITE --runtime RUNTIME",
		Short: "Print the files with which a cluster's nodes pull from their site",
		Long: `Print the files with which nodes pull the images of headquarters from a site, and say where they go. An image
then has the same name everywhere. The other registries of the site's group follow, in case the site is down.

Nodes never fall back to headquarters, because that would bypass waves, freezes and budgets.

--script prints a shell script that writes the files on a node. --dir writes them below a directory that
stands for / on a node. Both replace only files that this command wrote, and that nobody has edited.

--name HOST=PROJECT adds a foreign registry, whose images headquarters keeps in a project.

Nodes pull the pause image and those of foreign registries without the secret of a pod. If these need a login,
--pull-account gives one to the node itself. Every pod there can use it. The script does not contain the secret,
but reads it on the node from /etc/fanout-node/pull-secret.

A runtime can ignore the files without a message. To find that out, run "fanoutctl node check" on the node.`,
		Example: `  fanoutctl mirror sz-a --runtime containerd
  fanoutctl mirror sz-a --runtime k3s --script | ssh root@node1 sh
  fanoutctl mirror sz-a --runtime containerd --name docker.io=hub --dir sz-nodes
  fanoutctl mirror sz-a --runtime podman --name harbor.example.com --dir /`,
		Args:              argsBetween(1, 1, "one SITE"),
		ValidArgsFunction: a.completeSites(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			opts.Site = args[0]
			if !slices.Contains(mirror.Runtimes(), opts.Runtime) {
				return unknownRuntimeError(opts.Runtime)
			}
			hasOtherOutput := dir != "" || cmd.Flags().Changed("output")
			if script && hasOtherOutput {
				return wrongUsage("--script prints only the script", "Leave out --dir and --output.")
			}
			if opts.PullAccount != "" && !script {
				return wrongUsage("--pull-account needs --script", "Only the script reads the secret on the node.")
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				m, err := buildMirror(ctx, c, opts)
				if err != nil {
					return err
				}
				if dir != "" {
					if err := m.Write(dir); err != nil {
						return err
					}
				}

				defer a.printWarnings(m.Warnings) // deferred, so that the warnings follow the output
				if script {
					_, err := io.WriteString(a.stdout, m.Script())
					return err
				}
				return a.print(m)
			})
		},
	}

	f := cmd.Flags()
	f.StringVar(&opts.Runtime, "runtime", "", "container runtime of the nodes: "+runtimes+" (required)")
	f.StringVar(&dir, "dir", "", "write the files below this directory")
	f.BoolVar(&script, "script", false, "print a shell script that writes the files on a node")
	f.StringSliceVar(&opts.Names, "name", nil, "registry in the names of your images, as HOST[:PORT], or as HOST[:PORT]=PROJECT "+
		"for a foreign one; can be repeated (default: those of headquarters)")
	f.StringVar(&opts.PullAccount, "pull-account", "", "pull account with which the nodes themselves log in; needs --script")
	f.StringVar(&opts.Address, "address", "", "address at which the nodes reach the site's registry (default: what the site reports)")
	f.BoolVar(&opts.Parent, "parent", false, "let nodes pull from the group above what the site lacks; that bypasses the site's wave, freezes and budget")
	requireFlags(cmd, "runtime")
	a.completeFlag(cmd, "runtime", cobra.FixedCompletions(mirror.Runtimes(), noFiles))
	return cmd
}

// buildMirror gets the tree and the details of the registries from the agent, and returns the files with which
// nodes pull from the site opts.Site.
func buildMirror(ctx context.Context, c *client.Client, opts mirror.Options) (*mirror.Mirror, error) {
	tree, err := getTree(ctx, c)
	if status.Code(err) == codes.PermissionDenied {
		return nil, &advice.Error{
			What: status.Convert(err).Message(),
			Hint: "If your role covers a region, ask an agent there with --server, and name headquarters' registry with --name.",
		}
	}
	if err != nil {
		return nil, err
	}

	// mirror.New decides which sites it must ask, and does so through these two functions.
	opts.Authority = func(site string) ([][]byte, error) {
		r, err := queryRegistry(ctx, c, &adminv1.RegistryAuthorityRequest{Site: site})
		return r.GetCertificates(), err
	}
	opts.Logins = func(site string, projects []string) (*adminv1.NodeLogins, error) {
		r, err := queryRegistry(ctx, c, &adminv1.RegistryAuthorityRequest{
			Site:        site,
			Projects:    projects,
			PullAccount: opts.PullAccount,
		})
		if err != nil {
			return nil, err
		}
		if r.GetLogins() == nil {
			return nil, errors.New("its agent is too old; upgrade it")
		}
		return r.GetLogins(), nil
	}

	m, err := mirror.New(tree.GetGroups(), opts)
	if ctx.Err() != nil {
		return m, ctx.Err() // the queries may have failed only because ctx has ended
	}
	return m, err
}

// queryRegistry asks a site for the data that clients of its registry need: the certificates of its CA, and
// the logins for nodes. Its errors are plain messages, without a gRPC status.
func queryRegistry(
	ctx context.Context, c *client.Client, req *adminv1.RegistryAuthorityRequest,
) (*adminv1.RegistryAuthorityResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, registryQueryTimeout)
	defer cancel()
	r, err := c.RegistryAuthority(ctx, req)
	switch status.Code(err) {
	case codes.OK:
		return r, nil
	case codes.Unimplemented:
		return nil, errors.New("an agent on the way is too old; upgrade it")
	}
	return nil, errors.New(status.Convert(err).Message())
}
