// Package node checks whether a node's container runtime pulls from the node's site.
//
// "fanoutctl mirror" redirects registry hosts, such as hq.example.com, to the site. The main check is a real pull
// under each of these hosts. The runtime must get an image that only the node's group has. It must not get an
// image that only headquarters has. The other checks explain a failure.
// They look at the files, at a direct connection to each registry, and at the runtime's settings.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	// requestTimeout limits a request to a registry or a runtime.
	requestTimeout = 10 * time.Second
	// pullTimeout limits a pull. It is long enough for a runtime that waits for its dial_timeout before it
	// skips a dead machine.
	pullTimeout = 45 * time.Second
)

// Options are the parameters of Check.
type Options struct {
	// Runtime is the runtime to check, one of mirror.Runtimes. If it is empty, every runtime for which the
	// node has files is checked.
	Runtime string
	// Socket replaces the usual path of the runtime's CRI socket.
	Socket string
	// ContainerdConfig replaces the usual path of containerd's configuration.
	ContainerdConfig string
	// User and Password are a login at the site's registry, if it needs one.
	User, Password string

	// The following fields exist for tests. Check itself sets now and originalURL.

	root        string                   // the directory that is used in place of /
	now         func() time.Time         // the node's clock
	originalURL func(name string) string // returns the address of a registry host without any mirror
}

// Check checks the container runtimes of this machine. A failed check is part of the result, and not an error.
// Check returns an error if the machine is not set up as a node, if a setup file can't be read, or if ctx
// ends.
//
// A setup file is what "fanoutctl mirror" leaves on a node for each runtime. It lists the node's group, its
// registries, and the files that were written for the runtime.
func Check(ctx context.Context, opts Options) (*view.Node, error) {
	opts.now = time.Now
	opts.originalURL = func(name string) string { return "https://" + name }
	result := &view.Node{SchemaVersion: view.SchemaVersion}
	for _, name := range mirror.Runtimes() {
		if opts.Runtime != "" && opts.Runtime != name {
			continue
		}

		setup, err := readSetup(filepath.Join(opts.root, mirror.SetupFile(name)))
		if errors.Is(err, fs.ErrNotExist) {
			continue // the node is not set up for this runtime
		}
		if err != nil {
			return nil, &advice.Error{What: err.Error(), Hint: "To repair it, " + setUpAgainHint + "."}
		}

		c := checker{Options: opts, runtimeName: name, setup: setup, runtime: newRuntime(name, opts)}
		c.run(ctx)
		result.Checks = append(result.Checks, c.results...)
	}

	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if len(result.Checks) == 0 {
		return nil, &advice.Error{
			What: "this machine is not set up as a node: it has no " + mirror.SetupFile(cmp.Or(opts.Runtime, "*")),
			Hint: "At headquarters, run: fanoutctl mirror SITE --runtime RUNTIME --script\nThen run that script here.",
		}
	}

	return result, nil
}

// setUpAgainHint is the fix for files of the node that are missing, damaged or out of date.
const setUpAgainHint = `run "fanoutctl mirror --script" again, and its script on this node; first move away a file that was edited`

// readSetup reads the file in which "fanoutctl mirror" has described the node's setup.
func readSetup(file string) (setup mirror.Setup, err error) {
	data, err := files.ReadFile(file)
	if err != nil {
		return setup, err
	}

	if setup, err = parseSetup(data); err != nil {
		return setup, fmt.Errorf("%s is damaged: %w", file, err)
	}
	return setup, nil
}

func parseSetup(data []byte) (setup mirror.Setup, err error) {
	if err := yaml.Unmarshal(data, &setup); err != nil {
		return setup, err
	}

	if setup.Group == "" || len(setup.Names) == 0 || len(setup.Registries) == 0 {
		return setup, errors.New("it needs a group, names and registries")
	}
	return setup, nil
}

// A problem describes why a check did not pass, and how to fix that. For a check that passes, only detail is set.
type problem struct {
	cause  string // a fixed word for scripts; docs/install/clusters.md#causes-of-node-check lists these words
	detail string
	fix    string
	err    error // the error of a runtime or a registry, which is only displayed
}

// checker checks one runtime and collects the results.
type checker struct {
	Options
	runtimeName string // the runtime's name, such as "containerd"
	setup       mirror.Setup
	runtime     runtime
	results     []view.NodeCheck
}

// pass records a successful check.
func (c *checker) pass(check, detail string) {
	c.report(check, view.CheckOK, &problem{detail: detail})
}

// report records the result of a check. The state is a value such as view.CheckWarn.
func (c *checker) report(check, state string, p *problem) {
	// Mend is the released name of the field for the fix.
	result := view.Check{Name: check, State: state, Detail: p.detail, Mend: p.fix}
	if p.err != nil {
		result.Error = p.err.Error()
	}
	c.results = append(c.results, view.NodeCheck{Runtime: c.runtimeName, Check: result, Cause: p.cause})
}

// run performs the checks of the runtime, and skips those whose preconditions have failed.
func (c *checker) run(ctx context.Context) {
	if !c.checkFiles() {
		return
	}

	c.checkRegistriesFile()
	usable := c.checkRegistries(ctx)
	badSetting, runtimeAnswers := c.checkRuntime(ctx)
	loginsWork := c.checkAllLogins(ctx, usable)

	pullsFromSite := false
	if runtimeAnswers && len(usable) > 0 && loginsWork {
		pullsFromSite = c.checkPulls(ctx, usable, badSetting)
	}

	// A bad setting is reported last, because the test pulls decide how serious it is. If they have worked, the
	// setting does not affect this version of the runtime, or the runtime has not read it yet.
	if badSetting != nil {
		state := view.CheckFail
		if pullsFromSite {
			state = view.CheckWarn
		}
		c.report("settings", state, badSetting)
	}
}

// checkRuntime reports whether the runtime answers, and records a failure if it does not. It also returns a
// setting that makes the runtime ignore the node's files, or nil if it finds none.
func (c *checker) checkRuntime(ctx context.Context) (badSetting *problem, answers bool) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	badSetting, err := c.runtime.inspect(ctx)
	if err != nil {
		c.report("runtime", view.CheckFail, &problem{
			cause:  "runtime",
			detail: c.runtimeName + " does not answer",
			fix:    c.runtime.startHint(),
			err:    err,
		})
		return badSetting, false // the setting may be the reason
	}
	return badSetting, true
}

// checkFiles reports whether the node has all files that its setup file lists. If not, it records a failure.
func (c *checker) checkFiles() (passed bool) {
	var missing []string
	for _, file := range c.setup.Files {
		if _, err := os.Stat(filepath.Join(c.root, file)); err != nil {
			missing = append(missing, file)
		}
	}
	if len(missing) > 0 {
		c.report("files", view.CheckFail, &problem{
			cause:  "files",
			detail: "the node lacks " + strings.Join(missing, ", "),
			fix:    setUpAgainHint,
		})
	}
	return len(missing) == 0
}

// checkRegistries contacts the registries of the node's group, and returns the usable ones. The node needs
// only one registry, so problems are only warnings if at least one is usable.
func (c *checker) checkRegistries(ctx context.Context) (usable []mirror.Registry) {
	contacts := c.contactAll(ctx)
	for i, r := range c.setup.Registries {
		if contacts[i].usable {
			usable = append(usable, r)
		}
	}

	for i, r := range c.setup.Registries {
		check := "site " + r.Site
		p := contacts[i].problem
		switch {
		case p == nil:
			c.pass(check, r.URL+" answers")
		case len(usable) > 0:
			c.report(check, view.CheckWarn, p)
		default:
			c.report(check, view.CheckFail, p)
		}
	}
	return usable
}
