package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// siteCheckTimeout is how long "ca rotate --finish" waits for an agent, unless --timeout is set.
const siteCheckTimeout = 10 * time.Second

func (a *app) caRotateCommand() *cobra.Command {
	var dir string
	var finish, leaked, yes bool
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace a certificate authority by a new one",
		Long: `Replace the CA in a directory by a new one. An agent of headquarters that has it in authority.dir
notices that by itself, and the other members copy it: all sites whose certificates renew themselves get new
ones within a minute. The old CA stays trusted, so that users and other sites can get theirs.

When all have a new certificate, end the trust in the old CA with --finish. Sites that renew their own
certificates can still do so after that, if they were offline.

--finish first asks an agent of headquarters about the sites. It refuses if it would cut off a site, or if it
can't tell, unless you add --yes. It also names the sites that will trust the old CA until you give them ca.crt
again. It does not know the certificates of users. If no agent is known to use the directory, and none answers,
it only warns.

If the old key was stolen, add --leaked to --finish. The command then never refuses. Sites that still have an old
certificate must join again with a new token. Between the two commands, the thief can also obtain the new CA. To
prevent that, run the second command immediately after the first, and let all sites join again.`,
		Example: `  fanoutctl ca rotate --dir /etc/fanout/ca
  fanoutctl ca rotate --dir /etc/fanout/ca --finish`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case finish:
				return a.finishRotation(cmd.Context(), dir, leaked, yes)
			case leaked:
				return wrongUsage("--leaked is only for --finish", "First rotate the authority without it.")
			}

			if err := identity.RotateCA(dir); err != nil {
				return err
			}
			return a.print(view.RotatedAuthority{SchemaVersion: view.SchemaVersion, Dir: dir})
		},
	}

	cmd.Flags().StringVar(&dir, "dir", "", "directory of the CA (required)")
	cmd.Flags().BoolVar(&finish, "finish", false, "end the trust in the CAs before the current one")
	cmd.Flags().BoolVar(&leaked, "leaked", false, "with --finish: do not renew certificates of the old CA either")
	cmd.Flags().BoolVar(&yes, "yes", false, "with --finish: go ahead even if sites may be cut off")
	requireFlags(cmd, "dir")
	return cmd
}

// finishRotation ends the trust in the old CAs in dir. It first asks an agent about the affected sites, and
// refuses if a site may be cut off.
func (a *app) finishRotation(ctx context.Context, dir string, leaked, yes bool) error {
	// Without a trust domain, LoadAuthority takes the one in the CA's certificate.
	authority, err := identity.LoadAuthority(dir, "" /* trustDomain */)
	if err != nil {
		return err
	}
	retiring := newRetirement(authority, leaked)
	if len(retiring.oldCAs) == 0 {
		return &advice.Error{
			What: dir + " has no authority but the current one",
			Hint: "To see whether a site still trusts an earlier one, run: fanoutctl doctor SITE",
		}
	}

	// Unless the user has chosen an agent, ask the one that issues certificates with this CA.
	issuerSocket := socketOfIssuer(dir)
	if issuerSocket != "" && !a.flagsNameAgent() {
		a.flags.server = "unix:" + issuerSocket
	}

	force := yes || leaked // A leaked key must be retired in any case.
	sites, wasChecked, err := a.checkAffectedSites(ctx, retiring, force)
	if err != nil {
		return err
	}
	mayCutOff := len(sites.CutOff) > 0 || len(sites.Unknown) > 0
	if mayCutOff && !force {
		return refuseToFinish(dir, sites)
	}

	if err := identity.RetireCA(dir, leaked); err != nil {
		return err
	}
	fmt.Fprintln(a.stderr, "Warning: users and pipelines with a certificate of the old CA can't connect any more, which may include you.\n"+
		"To give one a new certificate, run this on a machine of headquarters:\n"+
		"  fanoutctl token create --user NAME --server "+phrase.ShellQuote("unix:"+cmp.Or(issuerSocket, dataSocket)))

	rotated := view.RotatedAuthority{SchemaVersion: view.SchemaVersion, Dir: dir, Finished: true}
	return a.print(view.FinishedRotation{
		RotatedAuthority: rotated,
		Checked:          wasChecked,
		RotationSites:    sites,
	})
}

// flagsNameAgent reports whether --server or --context selects the agent to connect to.
func (a *app) flagsNameAgent() bool { return a.flags.server != "" || a.flags.context != "" }

// checkAffectedSites returns the sites that the retirement affects. If the agent can't tell, it either returns
// an error, or prints a warning and returns no sites, with wasChecked false.
func (a *app) checkAffectedSites(
	ctx context.Context, retiring retirement, force bool,
) (sites view.RotationSites, wasChecked bool, err error) {
	sites, err = a.fetchAffectedSites(ctx, retiring)
	if ctx.Err() != nil {
		return view.RotationSites{}, false, context.Cause(ctx)
	}
	if err == nil {
		return sites, true, nil
	}

	// An agent that was chosen for this CA must answer. The default agent was only a guess.
	if a.flagsNameAgent() && !force {
		return view.RotationSites{}, false, &advice.Error{
			What: "can't tell which sites would be cut off: " + err.Error(),
			Hint: "Nothing was changed. Start the agent, or name another one of headquarters with --server. To finish anyway, use --yes.",
		}
	}
	fmt.Fprintln(a.stderr, "Warning: the sites were not checked: "+screen.Clean(err.Error())+"\n"+
		"A site that does not renew its certificate needs one from the new CA, and the new ca.crt.")
	return view.RotationSites{}, false, nil
}

// socketOfIssuer returns the socket of the agent that issues certificates with the CA in dir. It looks for
// that agent's configuration in the parent directory of dir, where "init" and "join" write it. The result is
// empty if it finds no such agent.
func socketOfIssuer(dir string) string {
	if err := files.Abs(&dir); err != nil {
		return ""
	}

	file := filepath.Join(filepath.Dir(dir), join.ConfigFile)
	text, err := files.ReadFile(file)
	if err != nil {
		return ""
	}

	cfg, err := config.Parse(file, text, os.LookupEnv)
	if err != nil || filepath.Clean(cfg.Authority.Dir) != dir {
		return ""
	}
	return cfg.Fabric.Socket
}

// fetchAffectedSites gets the tree from an agent of headquarters, and returns the sites that the retirement affects.
// It returns an error if the agent does not know all sites, or belongs to another fabric.
func (a *app) fetchAffectedSites(ctx context.Context, retiring retirement) (view.RotationSites, error) {
	if a.flags.timeout == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, siteCheckTimeout, fmt.Errorf("no agent answered within %s", siteCheckTimeout))
		defer cancel()
	}

	var tree *adminv1.TreeResponse
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
		tree, err = client.ReceiveOne(ctx, c.Tree, &adminv1.TreeRequest{})
		return err
	})
	if err != nil {
		return view.RotationSites{}, err
	}

	// The tier is the level of a group in the tree, and headquarters is at the top.
	isHeadquarters := func(g *adminv1.TreeGroup) bool { return g.GetTier() == 0 }
	switch {
	case tree.GetNoRoot() != "":
		// The agent's group has no leader, and NoRoot gives the reason. Only a leader knows the other sites.
		return view.RotationSites{}, errors.New("the agent knows only itself: " + tree.GetNoRoot())
	case !slices.ContainsFunc(tree.GetGroups(), isHeadquarters):
		return view.RotationSites{}, errors.New("the agent is not at headquarters, so it knows only some sites")
	case !retiring.mayBeSameFabric(tree):
		return view.RotationSites{}, errors.New("the agent belongs to a fabric that does not use this CA")
	}
	return retiring.affectedSites(tree), nil
}

// refuseToFinish returns an error that lists the sites that prevent the end of a rotation, with a hint on how
// to fix them.
func refuseToFinish(dir string, sites view.RotationSites) error {
	var what, hint []string
	if len(sites.CutOff) > 0 {
		what = append(what, "these sites would be cut off, because they have no certificate of the new CA and can't renew theirs: "+
			sites.CutOff.String())
		first := sites.CutOff[0]
		example := fmt.Sprintf("  fanoutctl ca issue --ca-dir %s --group %s --site %[3]s --out %[3]s",
			phrase.ShellQuote(dir), phrase.ShellQuote(first.Group), phrase.ShellQuote(first.Site))
		hint = append(hint, "Give each a new certificate, with the --dns and --ip of its old one. "+
			"For example, copy the files from this command to the site:", screen.Clean(example))
	}

	if len(sites.Unknown) > 0 {
		what = append(what, "these sites may be cut off, because they have not reported which CA their certificates are from: "+
			sites.Unknown.String())
		hint = append(hint, "A site reports its CA when it is online, unless its agent is older. Wait for it, upgrade it, or check its tls.crt yourself.")
	}

	return &advice.Error{
		What: strings.Join(what, "\n"),
		Hint: "Nothing was changed.\n" + strings.Join(hint, "\n") + "\nThen run the command again. To finish anyway, use --yes.",
	}
}
