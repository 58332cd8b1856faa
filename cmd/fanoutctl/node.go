package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/node"
	"github.com/fanout-io/fanout/internal/files/textfile"
)

func (a *app) nodeCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:     "node",
		Short:   "Check a node of a cluster",
		Long:    `Commands that run on a node of a cluster. To set up a node, see "fanoutctl mirror".`,
		Example: "  fanoutctl node check",
	}, a.nodeCheckCommand())
}

func (a *app) nodeCheckCommand() *cobra.Command {
	var opts node.Options
	var passwordFile string
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check that this node's container runtime pulls from its site",
		Long: `Check that this node's container runtime pulls from its site, and not from headquarters. Run it as root on
a node that has the files from "fanoutctl mirror". It needs no agent, no certificate and no link to headquarters.

The runtime pulls an empty image that only the site has, and the image is removed again. If that fails, the
command names the cause and its fix: the site's name or port, the CA, the clock, or a setting of the runtime.

A Harbor needs a login for that image. Docker and Podman use their own login for the pull itself.

The command also checks that the node can pull without the secret of a pod: from the project of each foreign
registry, and containerd's pause image. A wrong password fails the check.

Exit codes: 0 no check failed (there may be warnings), 1 a check failed.`,
		Example: `  fanoutctl node check
  fanoutctl node check --username admin --password-file harbor-password
  fanoutctl node check -o json | jq -r '.checks[].cause // empty'`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if opts.Runtime != "" && !slices.Contains(mirror.Runtimes(), opts.Runtime) {
				return unknownRuntimeError(opts.Runtime)
			}
			hasUser := opts.User != ""
			hasPassword := passwordFile != ""
			if hasUser != hasPassword {
				return wrongUsage("a login needs a user and a password", "Pass both --username and --password-file.")
			}

			if passwordFile != "" {
				password, err := a.readInput(passwordFile)
				if err != nil {
					return err
				}
				opts.Password = textfile.Value(password)
			}

			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()
			doc, err := node.Check(ctx, opts)
			if err != nil {
				return err
			}

			if err := a.print(doc); err != nil {
				return err
			}
			if doc.Failed() {
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}

	f := cmd.Flags()
	f.StringVar(&opts.Runtime, "runtime", "", "check only this runtime (default: each one for which the node has files)")
	f.StringVar(&opts.Socket, "socket", "", "path of the runtime's CRI socket (default: the usual one)")
	f.StringVar(&opts.ContainerdConfig, "containerd-config", "", "file with containerd's configuration (default: /etc/containerd/config.toml)")
	f.StringVar(&opts.User, "username", "", "account at the site's registry that may pull fanout/marker")
	f.StringVar(&passwordFile, "password-file", "", "file with the password of that account, or - for stdin")
	a.completeFlag(cmd, "runtime", cobra.FixedCompletions(mirror.Runtimes(), noFiles))
	return cmd
}

// unknownRuntimeError returns the usage error for an invalid value of --runtime.
func unknownRuntimeError(name string) error {
	return wrongUsage(fmt.Sprintf("--runtime %q is not known", name), "Use one of "+strings.Join(mirror.Runtimes(), ", ")+".")
}
