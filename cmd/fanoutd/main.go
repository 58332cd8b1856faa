// Command fanoutd is fanout's agent. It runs beside one registry, and keeps that registry in sync with the
// images that headquarters publishes.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"sync"
	"syscall"
	_ "time/tzdata" // for the time zones of plans, if the machine has no database

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/grpc/grpclog"

	"github.com/fanout-io/fanout/cmd/internal/flaghelp"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/transport/deflate"
	buildversion "github.com/fanout-io/fanout/internal/version"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/tree"
)

// version is the version of this program. If the linker has not set it, main sets it to the version of the
// source tree.
var version = tree.Unversioned

// gcPercent is the value that is used if GOGC is not set. Most of the heap is the catalog, which is long-lived
// and has few pointers. Go's default of 100 would double that memory, and would save only little work.
const gcPercent = 50

// The ballast is an unused allocation that makes the heap seem larger to the garbage collector. The heap of a
// small site has only a few megabytes, so it would otherwise be collected many times a second during a
// delivery. The ballast is never written, so it takes no physical memory. It allows additional garbage of
// about half its size.
const (
	ballastSize  = 32 << 20
	ballastPiece = 128 << 10
)

// newBallast allocates the ballast in small pieces. If an allocation begins in memory that was used before, Go
// zeroes the whole allocation. So a single large allocation could take physical memory after all.
func newBallast() [][]byte {
	pieces := make([][]byte, ballastSize/ballastPiece)
	for i := range pieces {
		pieces[i] = make([]byte, ballastPiece)
	}
	return pieces
}

func main() {
	if os.Getenv("GOGC") == "" {
		// Pause the garbage collector, or the growing ballast would cause several collections.
		debug.SetGCPercent(-1)
		ballast := newBallast()
		defer runtime.KeepAlive(ballast)
		debug.SetGCPercent(gcPercent)
	}

	deflate.Register()
	if version == tree.Unversioned {
		version = buildversion.OfProgram()
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	stderr := journalOf(os.Stderr, os.Getenv)
	if err := rootCommand(stderr).ExecuteContext(ctx); err != nil {
		stop()
		fmt.Fprintln(stderr, "Error:", err)
		if problem, ok := errors.AsType[*advice.Error](err); ok && problem.Hint != "" {
			fmt.Fprintln(stderr, problem.Hint)
		}
		os.Exit(1)
	}
}

// rootCommand returns the command "fanoutd" with its subcommands.
func rootCommand(stderr io.Writer) *cobra.Command {
	var file, level string
	var check, ready bool
	cmd := &cobra.Command{
		Use:           "fanoutd --config FILE",
		Short:         "Run the fanout agent of a registry",
		Long:          "fanoutd keeps one registry in sync with the images that headquarters publishes. It runs in the\nforeground and logs to stderr. SIGHUP reloads the configuration; SIGTERM and SIGINT stop fanoutd.",
		Version:       version,
		Args:          cobra.NoArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case check:
				delegateToChosenVersion(stderr, configFile(file), level, "--check")
				return checkConfig(cmd, file, level)
			case ready:
				delegateToChosenVersion(io.Discard, configFile(file), level, "--ready")
				return checkReady(cmd, file)
			}
			return launchAgent(cmd.Context(), stderr, configFile(file), level)
		},
	}

	cmd.Flags().StringVar(&file, "config", "", "configuration file (required)")
	cmd.Flags().BoolVar(&check, "check", false, "check the configuration and exit")
	cmd.Flags().BoolVar(&ready, "ready", false, "ask the running agent whether it is ready, and exit")
	cmd.Flags().StringVar(&level, "log-level", "info", "log level: debug, info, warn or error")
	_ = cmd.MarkFlagRequired("config")

	cmd.AddCommand(joinCommand(stderr), podCommand(stderr))
	cmd.CompletionOptions.DisableDefaultCmd = true
	flaghelp.Install(cmd)
	return cmd
}

// checkConfig checks a configuration file, and prints warnings.
func checkConfig(cmd *cobra.Command, file, level string) error {
	cfg, err := loadConfig(file, config.Readable)
	if err != nil {
		return err
	}
	if err := agent.Check(cfg); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}

	// The logger and the tracer are created only to validate their settings.
	if _, err := newLogger(io.Discard, level); err != nil {
		return err
	}

	tracer, err := newTracer(cmd.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	tracer.Close()

	for _, key := range cfg.NotInForce() {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s: %s has no effect in this version\n", file, key)
	}
	for _, warning := range agent.Doubts(cfg) {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s: %s\n", file, warning)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s: ok\n", file)
	return err
}

// configSource provides the agent's configuration. Load reads the current configuration, and String returns
// the path of its file.
type configSource interface {
	Load() (*config.Config, error)
	fmt.Stringer
}

// grpcLoggerOnce ensures that gRPC's logger is set only once, because it must not change after gRPC was used.
var grpcLoggerOnce sync.Once

// runSupervisor runs the agent with the configuration cfg until ctx ends. On SIGHUP it reloads the
// configuration from source. If systemd has started the process, it reports the agent's state there.
func runSupervisor(
	ctx context.Context, stderr io.Writer, source configSource, cfg *config.Config, level string, surroundings *env.Env,
) error {
	logger, err := newLogger(stderr, level)
	if err != nil {
		return err
	}
	grpcLoggerOnce.Do(func() {
		grpclog.SetLoggerV2(grpcLogger{log: logger.With("site", cfg.Site, "group", cfg.Group)})
	})
	logConfigWarnings(logger, cfg)

	tracer, err := newTracer(ctx, cfg, logger)
	if err != nil {
		return err
	}
	defer tracer.Close()

	notifier := newSystemdNotifier(logger, "site "+cfg.Site+" of group "+cfg.Group)
	supervisor, err := agent.NewSupervisor(cfg, agent.Options{
		Version:       version,
		Logger:        logger,
		Tracer:        tracer,
		Configuration: source,
		Env:           surroundings,
		ProfileCPU:    true,
	})
	if err != nil {
		return notifier.explain(err)
	}

	reloadConfig := func() error {
		cfg, err := source.Load()
		if err != nil {
			return err
		}
		return supervisor.Reload(cfg)
	}
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)
	go reloadOn(ctx, hup, func() { notifier.reload(reloadConfig) })

	// Keep systemd informed: that the agent is ready, that it is still alive, and that it stops.
	go notifier.reportHealth(ctx, supervisor.Serving(), supervisor.Alive)
	cancelNotification := context.AfterFunc(ctx, func() {
		// Do not report a stop when a standby becomes headquarters, or another version starts. The process
		// continues then, and systemd would wait for it to end.
		if !isLeavingStandby(ctx) && !isSwitchingVersion(ctx) {
			notifier.notifyStopping()
		}
	})
	defer cancelNotification()

	return notifier.explain(supervisor.Run(ctx))
}

// logConfigWarnings logs the settings that have no effect, or that may keep the agent from working as intended.
func logConfigWarnings(logger *slog.Logger, cfg *config.Config) {
	for _, key := range cfg.NotInForce() {
		logger.Warn("this key has no effect in this version", "key", key)
	}
	for _, warning := range agent.Doubts(cfg) {
		logger.Warn("the configuration may have a problem", "reason", warning)
	}
}

// newTracer returns a tracer if the environment configures a collector, and otherwise nil.
func newTracer(ctx context.Context, cfg *config.Config, logger *slog.Logger) (*tracing.Tracer, error) {
	logger = logger.With("site", cfg.Site, "group", cfg.Group)
	if tracing.Wanted(os.LookupEnv) {
		tracing.LogTo(logger)
	}
	return tracing.New(ctx, tracing.Config{
		Lookup:  os.LookupEnv,
		Site:    cfg.Site,
		Group:   cfg.Group,
		Version: version,
		Logger:  logger,
	})
}

// reloadOn calls reload for each signal until ctx ends.
func reloadOn(ctx context.Context, hup <-chan os.Signal, reload func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-hup:
			reload()
		}
	}
}

// loadConfig reads and parses a configuration file. If checkReadable is not nil, it is used to check the files
// that the configuration names.
func loadConfig(file string, checkReadable func(string) error) (*config.Config, error) {
	data, err := files.ReadFileUpTo(file, config.MaxBytes)
	if err != nil {
		return nil, fmt.Errorf("reading the configuration: %w", err)
	}
	if checkReadable != nil {
		return config.Check(file, data, os.LookupEnv, checkReadable)
	}
	return config.Parse(file, data, os.LookupEnv)
}

// configFile is the path of a configuration file. It implements configSource.
type configFile string

func (f configFile) Load() (*config.Config, error) {
	return loadConfig(string(f), nil /* checkReadable */)
}

// String returns the absolute path, so that it is valid in every working directory.
func (f configFile) String() string {
	if path, err := filepath.Abs(string(f)); err == nil {
		return path
	}
	return string(f)
}

// newLogger returns a logger that writes text if w is a terminal, and JSON otherwise.
func newLogger(w io.Writer, level string) (*slog.Logger, error) {
	var minLevel slog.Level
	if err := minLevel.UnmarshalText([]byte(level)); err != nil {
		return nil, fmt.Errorf("--log-level %q is not valid: use debug, info, warn or error", level)
	}

	opts := &slog.HandlerOptions{Level: minLevel, ReplaceAttr: simplifyAttr}
	if f, ok := w.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return slog.New(slog.NewTextHandler(w, opts)), nil
	}
	return slog.New(slog.NewJSONHandler(w, opts)), nil
}

// simplifyAttr formats durations with their unit, and omits empty digests.
func simplifyAttr(_ []string, a slog.Attr) slog.Attr {
	switch {
	case a.Value.Kind() == slog.KindDuration:
		a.Value = slog.StringValue(a.Value.Duration().String())
	case a.Key == "digest" && a.Value.Kind() == slog.KindString && a.Value.String() == "":
		return slog.Attr{} // slog drops an empty attribute.
	}
	return a
}
