package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Options configures a demo.
type Options struct {
	// Dir is the directory for the data. If it is empty, the demo uses a temporary directory and deletes it
	// at the end.
	Dir string
	// Version is the version that the agents report.
	Version string
	// Story selects the whole story, a guided tour in six chapters. If it is false, the demo only delivers
	// the sample image.
	Story bool

	// Contexts is the path of the file with the user's contexts. The demo adds a context to it while it runs.
	Contexts string
	// Out is where messages are printed. Screen describes its capabilities, such as colors.
	Out    io.Writer
	Screen screen.Caps

	// WithTimeout returns a context that limits the time until the demo is ready for the user.
	WithTimeout func(context.Context) (context.Context, context.CancelFunc)
	// Run runs a command of fanoutctl in this process, and writes its output to out.
	Run func(ctx context.Context, out io.Writer, caps screen.Caps, args []string) error
}

// Run starts the fabric, publishes the sample and runs until ctx ends. It leaves nothing behind except for
// Options.Dir. After a failure, it also keeps its temporary directory, which has the log.
func Run(ctx context.Context, opts Options) (err error) {
	dir := opts.Dir
	keepDir := false // set after a failure, so that the user can read the log
	if dir == "" {
		dir, err = os.MkdirTemp("", "fanout-demo-")
		if err != nil {
			return err
		}
		defer func() {
			if !keepDir {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}()
	}

	fabric, err := openFabric(dir)
	if err != nil {
		return err
	}
	logFile, err := os.OpenFile(filepath.Join(dir, "demo.log"), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	logger := slog.New(slog.NewTextHandler(logFile, nil))

	// The stage holds what the story needs. The story runs commands of fanoutctl, and targetFlag directs
	// them to the first site of headquarters.
	server := fabric.Sites[headquartersIndex].Fabric
	demoStage := &stage{
		Options:    opts,
		Fabric:     fabric,
		targetFlag: "--server " + server,
		link:       &link{parentAddr: fabric.Sites[guangdongIndex].Fabric},
	}
	demoStage.Dir = dir
	demoStage.link.restore() // The link starts in working order. The story cuts it later.

	// If no context can be added, the commands use --server. The home directory may be missing or read-only.
	name, remove, contextErr := addContext(opts.Contexts, server)
	if contextErr == nil {
		demoStage.targetFlag = "--context " + name
		defer func() { err = errors.Join(err, remove()) }()
	}

	runErr := runAgentsAndStory(ctx, demoStage, logger)
	wasStoppedByUser := ctx.Err() != nil
	wasOutputClosed := errors.Is(runErr, syscall.EPIPE)
	if runErr == nil || wasStoppedByUser || wasOutputClosed {
		return nil
	}
	keepDir = true
	return fmt.Errorf("%w; see the log in %s", runErr, logFile.Name())
}

// runAgentsAndStory runs the agents of all sites together with the story, until ctx ends or one of them fails.
func runAgentsAndStory(ctx context.Context, demoStage *stage, logger *slog.Logger) error {
	tasks, ctx := errgroup.WithContext(ctx)
	for i, site := range demoStage.Fabric.Sites {
		machine := env.Real()
		if i == shenzhenIndex {
			// Shenzhen dials through the link, so that the story can cut it off from its parent.
			machine.Dial = demoStage.link.dial
		}

		agentOpts := agent.Options{Version: demoStage.Version, Logger: logger, Env: machine}
		tasks.Go(func() error {
			if err := site.run(ctx, demoStage.Fabric, agentOpts); err != nil {
				return fmt.Errorf("site %s: %w", site.Name, err)
			}
			return nil
		})
	}
	tasks.Go(func() error { return demoStage.runStory(ctx) })
	return tasks.Wait()
}

// run runs the site's agent until ctx ends.
func (s Site) run(ctx context.Context, fabric *Fabric, opts agent.Options) error {
	cfg, err := s.writeConfig(fabric)
	if err != nil {
		return err
	}

	// Nine agents share this machine, so they get more time to respond to each other.
	opts.Timeouts = tree.Timeouts{Grace: 5 * time.Second}
	a, err := agent.New(cfg, opts)
	if err != nil {
		return err
	}
	return a.Run(ctx)
}

// waitReady waits until all agents are ready.
func (f *Fabric) waitReady(ctx context.Context) error {
	client := &http.Client{
		Timeout:   5 * time.Second,
		Transport: &http.Transport{DialContext: (&net.Dialer{}).DialContext, DisableKeepAlives: true},
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()

	for _, s := range f.Sites {
		for {
			ready, err := isReady(ctx, client, s)
			if err != nil {
				return err
			}
			if ready {
				break
			}

			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-tick.C:
			}
		}
	}
	return nil
}

// isReady reports whether the agent of a site answers that it is ready. An agent that can't be reached is not
// ready, and causes no error.
func isReady(ctx context.Context, client *http.Client, site Site) (bool, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+site.HTTP+"/readyz", nil)
	if err != nil {
		return false, err
	}

	resp, err := client.Do(req)
	if err != nil {
		return false, nil
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK, nil
}

// writeConfig writes the site's fanoutd.yaml into its data directory, and returns the parsed configuration.
func (s Site) writeConfig(fabric *Fabric) (*config.Config, error) {
	// members and parents are lines of YAML, which are already indented for their places in the text below.
	members := ""
	parents := ""
	parentGroup := filepath.Dir(s.Group)
	for _, other := range fabric.Sites {
		if other.Group == s.Group {
			members += fmt.Sprintf("    %s: %s\n", other.Name, other.Raft)
		}
		if other.Group == parentGroup {
			parents += fmt.Sprintf("    - %s\n", other.Fabric)
		}
	}
	if parents != "" {
		parents = "  parents:\n" + parents
	}

	text := fmt.Sprintf(`site: %s
group: %s
dataDir: %q
delta: always
raft:
  listen: %s
  members:
%sfabric:
  listen: %s
  socket: %q
%shttp: {listen: "%s"}
registry:
  type: embedded
  listen: %s
`, s.Name, s.Group, s.DataDir, s.Raft, members, s.Fabric, s.Socket, parents, s.HTTP, s.Registry)

	if err := os.MkdirAll(s.DataDir, 0o750); err != nil {
		return nil, err
	}
	file := filepath.Join(s.DataDir, "fanoutd.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return nil, err
	}
	return config.Parse(file, []byte(text), os.LookupEnv)
}
