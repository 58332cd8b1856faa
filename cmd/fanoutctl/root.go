package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
)

// This file has what all commands share: the command tree with the global flags, and the connection to the
// agent. A typical command calls withClient, converts the agent's response to a document of package view, and
// passes the document to print (output.go), which writes it as text, JSON or YAML. A command that watches for
// changes prints its documents through a display, and reconnects with retryOnDisconnect.

// app has the state that all commands share. There is one for each run of the program.
type app struct {
	stdin  io.Reader
	stdout io.Writer
	stderr io.Writer
	// env returns the value of an environment variable.
	env func(string) string

	// stdoutCaps and stderrCaps describe the two outputs, for example whether they are terminals with colors.
	stdoutCaps screen.Caps
	stderrCaps screen.Caps
	// canAsk is true if the user can be asked questions, which requires stdin and stderr to be terminals.
	canAsk bool

	flags globalFlags
	// peers checks that each configured address still leads to the same agent as in earlier commands.
	peers peers

	// expiryWarning ensures that the warning about the user's expiring certificate is printed only once.
	expiryWarning sync.Once

	// dial replaces the network in tests that run in virtual time. Otherwise it is nil.
	dial client.DialFunc

	// commandStarted is true once the command line was accepted and the command has begun to run.
	commandStarted bool
	// command is the command that the command line selected.
	command *cobra.Command
	// hasPrinted is true once a document was written to stdout.
	hasPrinted bool
	// foldsHealthy is true if the running command hides the healthy rows of a long table on a terminal.
	foldsHealthy bool
}

// globalFlags are the flags that apply to all commands.
type globalFlags struct {
	server  string
	context string
	output  string
	timeout time.Duration
	// all is the value of --all, which only the commands that call addFoldFlag have.
	all bool
	tls userconf.TLS
}

func newApp(stdin io.Reader, stdout, stderr io.Writer, env func(string) string) *app {
	stdoutCaps := screen.Of(stdout, env)
	stderrCaps := screen.Of(stderr, env)
	return &app{
		stdin:      stdin,
		stdout:     stdout,
		stderr:     stderr,
		env:        env,
		stdoutCaps: stdoutCaps,
		stderrCaps: stderrCaps,
		// A terminal without any capabilities (TERM=dumb) is enough for questions.
		canAsk: screen.IsTerminal(stdin) && screen.IsTerminal(stderr),
	}
}

// commandGroup is a section of the help with its commands.
type commandGroup struct {
	title    string
	commands []*cobra.Command
}

// commands returns the commands by section, in the order of the help.
func (a *app) commands() []commandGroup {
	return []commandGroup{
		{dailyCommandsTitle, []*cobra.Command{
			a.statusCommand(), a.uiCommand(), a.treeCommand(), a.whereCommand(), a.whyCommand(),
			a.publishCommand(), a.promoteCommand(), a.rolloutCommand(), a.applyCommand(), a.getCommand(),
		}},
		{"Release Commands:", []*cobra.Command{
			a.unpublishCommand(), a.undoCommand(), a.releaseCommand(), a.planCommand(), a.policyCommand(),
			a.freezeCommand(), a.thawCommand(), a.reportCommand(),
		}},
		{"Status Commands:", []*cobra.Command{
			a.describeCommand(), a.topCommand(), a.linksCommand(), a.imagesCommand(), a.eventsCommand(),
		}},
		{"Troubleshooting Commands:", []*cobra.Command{
			a.doctorCommand(), a.verifyCommand(), a.diffCommand(), a.shadowCommand(), a.conflictsCommand(), a.deletionsCommand(),
			a.bugReportCommand(),
		}},
		{"Administration Commands:", []*cobra.Command{
			a.initCommand(), a.memberCommand(), a.groupCommand(), a.backupCommand(), a.restoreCommand(), a.catalogCommand(),
			a.epochCommand(), a.accessCommand(), a.auditCommand(), a.tokenCommand(), a.pullAccountCommand(), a.caCommand(),
			a.trustCommand(), a.harborCommand(), a.seedCommand(), a.mirrorCommand(), a.nodeCommand(), a.clockCommand(),
			a.budgetCommand(), a.upgradeCommand(),
		}},
	}
}

// otherCommands returns the commands that the help lists last.
func (a *app) otherCommands() []*cobra.Command {
	return []*cobra.Command{
		a.joinCommand(), a.loginCommand(), a.logoutCommand(), a.whoamiCommand(), a.configCommand(),
		a.versionCommand(), a.demoCommand(), a.savingsCommand(),
	}
}

const rootLong = `fanoutctl manages a fanout fabric through one of its agents (fanoutd). An agent
answers for its own group and the groups below it. To see the whole fabric,
connect to an agent at headquarters.

The address of the agent is the first of these that is set:
  1. the flag --server
  2. the environment variable FANOUT_SERVER
  3. the current context in ~/.config/fanout/config.yaml ("fanoutctl config")
  4. the socket /run/fanoutd/fanoutd.sock
To survive the loss of a machine, list the members of its group, separated by
commas. The first one that can answer is used. A context learns them by itself.

An agent on another machine requires TLS. Name its files with --tls-cert,
--tls-key and --tls-ca, or with FANOUT_TLS_CERT, FANOUT_TLS_KEY and
FANOUT_TLS_CA, or use a context that has them. The trust domain is read from
these files, unless you set --trust-domain or FANOUT_TRUST_DOMAIN. With --tls-ca
alone, you log in instead of showing a certificate: see "fanoutctl login".

Exit codes: 0 success, 1 failure, 2 usage error, 3 success at some sites only,
4 sites differ, 5 timeout, 130 interrupted.`

// rootCommand builds the command "fanoutctl" with its global flags and all its subcommands.
func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:     "fanoutctl",
		Short:   "Manage a fanout fabric",
		Version: clientVersion(),
		Long:    rootLong,
		Example: `  fanoutctl status
  fanoutctl publish team/app:1.4 --wait
  fanoutctl where team/app:1.4 -o json`,
		SilenceErrors:     true,
		SilenceUsage:      true,
		Args:              noArgs,
		RunE:              func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error { return a.checkGlobalFlags(cmd) },
	}

	root.SetFlagErrorFunc(flagError)
	root.SetIn(a.stdin)
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)

	a.addGlobalFlags(root)

	groups := a.commands()
	for _, group := range groups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range group.commands {
			cmd.GroupID = group.title
			root.AddCommand(cmd)
		}
	}
	root.AddCommand(a.otherCommands()...)
	root.InitDefaultCompletionCmd()
	describeCompletion(root)

	dailyCommands := groups[0].commands
	setRootHelp(root, dailyCommands)
	registerPathCompletion(root)
	useDecimalFlags(root)
	a.recordStartOnRun(root)
	return root
}

// addGlobalFlags adds the flags that all commands inherit from root.
func (a *app) addGlobalFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&a.flags.server, "server", "", "address of the agent: HOST:PORT[,HOST:PORT...] or unix:PATH ($FANOUT_SERVER)")
	f.StringVar(&a.flags.context, "context", "", "context to use instead of the current one")
	f.StringVarP(&a.flags.output, "output", "o", "table", "output format: table, json or yaml")
	durationFlag(f, &a.flags.timeout, "timeout", "time limit for the command, such as 30s; 0 means no limit")
	f.StringVar(&a.flags.tls.Cert, "tls-cert", "", "file with your certificate ($FANOUT_TLS_CERT)")
	f.StringVar(&a.flags.tls.Key, "tls-key", "", "file with the private key of your certificate ($FANOUT_TLS_KEY)")
	f.StringVar(&a.flags.tls.CA, "tls-ca", "", "file with the CA of the fabric ($FANOUT_TLS_CA)")
	f.StringVar(&a.flags.tls.TrustDomain, "trust-domain", "", "trust domain of the fabric; by default that of the certificate ($FANOUT_TRUST_DOMAIN)")
	a.completeFlag(root, "output", fixedCompletion("table", "json", "yaml"))
	a.completeFlag(root, "context", a.completeContexts)
}

// checkGlobalFlags validates --output and --timeout before cmd runs.
func (a *app) checkGlobalFlags(cmd *cobra.Command) error {
	// "-o wide" is accepted as in kubectl, and means a table with --wide.
	if a.flags.output == "wide" {
		a.flags.output = "table"
		_ = cmd.Flags().Set("wide", "true") // A command without that flag prints all columns anyway.
	}

	extraFormats := strings.Fields(cmd.Annotations[extraFormatsAnnotation])
	formats := append([]string{"table", "json", "yaml"}, extraFormats...)
	if !slices.Contains(formats, a.flags.output) {
		last := len(formats) - 1
		return fmt.Errorf("--output %q is not valid: use %s or %s",
			a.flags.output, strings.Join(formats[:last], ", "), formats[last])
	}

	if a.flags.timeout < 0 {
		return fmt.Errorf("--timeout %s is negative: use a duration such as 30s, or 0 for no limit", a.flags.timeout)
	}
	return nil
}

// describeCompletion replaces the help of the "completion" command that cobra adds.
func describeCompletion(root *cobra.Command) {
	for _, cmd := range root.Commands() {
		if cmd.Name() == "completion" {
			cmd.Short = "Generate a shell completion script for bash, zsh, fish or powershell"
			cmd.Example = "  source <(fanoutctl completion bash)"
			parentCommand(cmd)
		}
	}
}

// flagError rewrites an error from parsing the flags in plain words.
func flagError(cmd *cobra.Command, err error) error {
	if given := cmd.Flags().Args(); len(given) > 0 && takesOnlySubcommands(cmd) {
		// The subcommand is probably misspelled, and the flag belongs to the intended one. Report the subcommand.
		return noArgs(cmd, given)
	}

	numErr := new(strconv.NumError)
	if errors.As(err, &numErr) {
		text := fmt.Sprintf("%q is not a valid number", numErr.Num)
		return errors.New(strings.Replace(err.Error(), numErr.Error(), text, 1))
	}
	return err
}

// takesOnlySubcommands reports whether any word after cmd must be a subcommand. "get" has subcommands, but its usage
// also names arguments.
func takesOnlySubcommands(cmd *cobra.Command) bool {
	return cmd.HasAvailableSubCommands() && cmd.Use == cmd.Name()
}

// recordStartOnRun wraps RunE of cmd and of all commands below it, so that each sets commandStarted when it
// runs. An error that occurs while commandStarted is false is a usage error.
func (a *app) recordStartOnRun(cmd *cobra.Command) {
	if f := cmd.RunE; f != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			a.commandStarted = true
			return f(cmd, args)
		}
	}
	for _, child := range cmd.Commands() {
		a.recordStartOnRun(child)
	}
}

// helpCommand returns the command line that prints the help of the selected command.
func (a *app) helpCommand() string {
	if a.command == nil {
		return "fanoutctl --help"
	}
	return a.command.CommandPath() + " --help"
}

// parentCommand adds children to cmd, and makes cmd itself only print its help. It returns cmd.
func parentCommand(cmd *cobra.Command, children ...*cobra.Command) *cobra.Command {
	cmd.Args = noArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	cmd.AddCommand(children...)
	return cmd
}

// schemaCommand returns the subcommand "schema" of command, which prints the JSON Schema of the files that
// command reads. file describes those files in the help, such as "a release file".
func (a *app) schemaCommand(command, file, schema string) *cobra.Command {
	return &cobra.Command{
		Use:               "schema",
		Short:             "Print the JSON Schema of " + file,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long:              "Print the JSON Schema of " + file + ", for editors.",
		Example:           "  fanoutctl " + command + " schema > " + command + ".schema.json",
		RunE: func(*cobra.Command, []string) error {
			_, err := io.WriteString(a.stdout, schema)
			return err
		},
	}
}

// noArgs rejects all arguments. For a command with subcommands, it treats the first argument as an unknown
// subcommand, and suggests a similar one.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}

	if cmd.HasAvailableSubCommands() {
		cmd.SuggestionsMinimumDistance = 2
		text := fmt.Sprintf("unknown command %q for %q", args[0], cmd.CommandPath())
		if other := suggestCommand(cmd, args); other != "" {
			text += fmt.Sprintf("; did you mean %q?", "fanoutctl "+other)
		} else if suggestions := cmd.SuggestionsFor(args[0]); len(suggestions) > 0 {
			text += fmt.Sprintf("; did you mean %q?", suggestions[0])
		}
		return errors.New(text)
	}
	return fmt.Errorf("%s takes no arguments, but got %q", cmd.CommandPath(), args[0])
}

// argsBetween returns a check that requires from minArgs to maxArgs arguments. what describes the arguments in
// errors, such as "one REF".
func argsBetween(minArgs, maxArgs int, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, given []string) error {
		switch {
		case len(given) < minArgs:
			return fmt.Errorf("%s needs %s", cmd.CommandPath(), what)
		case len(given) > maxArgs:
			return fmt.Errorf("%s takes %s, but also got %q", cmd.CommandPath(), what, given[maxArgs])
		}
		return nil
	}
}

// markExclusive makes the flags named a and b mutually exclusive. It replaces the command's PreRunE.
func markExclusive(cmd *cobra.Command, a, b string) {
	// The mark is for shell completion. PreRunE reports the error in plainer words.
	cmd.MarkFlagsMutuallyExclusive(a, b)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed(a) && cmd.Flags().Changed(b) {
			return fmt.Errorf("use either --%s or --%s, not both", a, b)
		}
		return nil
	}
}

// withTimeout returns a context that ends with the cause errTimeout when --timeout has passed, if that flag is
// set.
func (a *app) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.flags.timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, a.flags.timeout, errTimeout)
}

// withClient calls f with a client for the agent, and with a context that is limited by --timeout. It passes
// the error of f through explainError.
func (a *app) withClient(ctx context.Context, f func(context.Context, *client.Client) error) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	if err := f(ctx, c); err != nil {
		return explainError(ctx, c, err)
	}

	// Record whether the address belongs to one site or to a load balancer, so that later commands can check
	// that the expected agent answers there.
	a.peers.learn(ctx, c)
	return nil
}

// explainError converts the error of a call to the agent into one that tells the user what to do. If the call
// ended because the command was interrupted or timed out, it returns the cause of ctx.
func explainError(ctx context.Context, c *client.Client, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, client.ErrNoAnswer) {
		return &advice.Error{
			What: fmt.Sprintf("the agent at %s has not responded for %s", c.Server(), client.ResponseTimeout),
			Hint: "It may be overloaded or stuck. Check its log.",
			Err:  err,
		}
	}

	err = c.Explain(err)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		// The agent has the same deadline, and may have reached it a moment earlier. Wait for ctx to end too,
		// so that it has a cause.
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < time.Second {
			<-ctx.Done()
		}
		if cause := context.Cause(ctx); cause != nil {
			return cause
		}
	}
	return err
}

// The delay before connecting again starts at minRetryDelay, and doubles up to maxRetryDelay.
const (
	maxRetryDelay = 5 * time.Second
	minRetryDelay = maxRetryDelay / 10
)

// retryOnDisconnect runs call, and runs it again each time the connection is lost. Before each retry, it passes
// a message for the user to onDisconnect. Any other result of call is returned.
//
// call must set *responded whenever it receives a response, and retryOnDisconnect clears it before each run. An
// agent that has never responded gets no retry, and a run with a response resets the delay between retries.
func (a *app) retryOnDisconnect(
	ctx context.Context, c *client.Client, responded *bool, onDisconnect func(reason string), call func(context.Context) error,
) error {
	delay := minRetryDelay
	everResponded := false
	for {
		*responded = false
		err := call(ctx)
		if *responded {
			everResponded = true
			delay = minRetryDelay
		}

		lostConnection := err != nil && everResponded && client.IsUnavailable(err)
		if !lostConnection {
			return err
		}
		if ctx.Err() != nil {
			// The connection ended with the command, so report the timeout or the interruption.
			return context.Cause(ctx)
		}

		onDisconnect(c.Explain(err).Error() + "; retrying")
		if err := wait.For(ctx, delay); err != nil {
			return context.Cause(ctx)
		}
		delay = min(2*delay, maxRetryDelay)
	}
}
