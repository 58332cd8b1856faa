package admission

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/verifier"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// maxOutputBytes is how much of the end of a verifier's output is kept.
	maxOutputBytes = 4 << 10
	// maxReasonChars limits the length of a reason.
	maxReasonChars = 300

	// A shell exits with these codes if it can't run a program, or can't find it. A script that fails so has given no
	// verdict.
	exitNotExecutable = 126
	exitNotFound      = 127
)

// result is the result of one run. Unless isAdmitted or registryErr is set, state and reason describe it.
type result struct {
	isAdmitted bool
	// registryErr is the error that has kept the verifier from reading the image. The verifier is not to blame for it.
	registryErr error

	state  causes.VerdictState
	reason string
}

func failed(err error) result {
	return result{state: causes.Failed, reason: phrase.PrintableLine(wording.Error(err), maxReasonChars)}
}

// run runs a verifier once, here or at a member that shares the registry.
func (c *Checker) run(ctx context.Context, key checkKey) result {
	if delegated, ok := c.delegate(ctx, key); ok {
		return delegated
	}
	if err := c.checkHasImage(ctx, key); err != nil {
		return result{registryErr: err}
	}
	entry, err := c.find(key.verifier)
	if err != nil {
		return failed(err)
	}

	gateway, err := openGateway(c.Env, c.Registry, key.repository)
	if err != nil {
		return failed(fmt.Errorf("serving the image to it: %w", err))
	}
	defer gateway.close()

	timeout := cmp.Or(entry.Timeout, verifier.DefaultTimeout)
	runCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	output := new(tail)
	exitCode, err := c.runProgram(runCtx, entry, gateway, key.digest, output)
	if err == nil && exitCode == 0 {
		return result{isAdmitted: true}
	}

	// The address of the gateway differs for each run, and means nothing to a reader.
	text := strings.ReplaceAll(string(output.bytes), gateway.address+"/", "")
	c.Logger.Debug("a verifier has not admitted an image", "verifier", key.verifier, "repository", key.repository,
		"digest", key.digest, "exit_code", exitCode, "error", err, "output", text)

	reason := cmp.Or(lastLine(text), fmt.Sprintf("exit code %d", exitCode))
	switch {
	case gateway.failure() != nil:
		return result{registryErr: gateway.failure()}
	case err != nil && errors.Is(runCtx.Err(), context.DeadlineExceeded):
		return failed(fmt.Errorf("it did not finish within %v", timeout))
	case err != nil:
		return failed(err)
	case exitCode == exitNotExecutable || exitCode == exitNotFound:
		return result{state: causes.Failed, reason: reason}
	}
	return result{state: causes.Refused, reason: reason}
}

// checkHasImage returns an error unless this site's registry has an image. It has the code NotFound if the image is
// missing.
func (c *Checker) checkHasImage(ctx context.Context, key checkKey) error {
	missing := status.Errorf(codes.NotFound, "%s has no %s@%s to verify", c.Config.Site, key.repository, key.digest)
	if c.Registry == nil {
		return missing
	}

	_, err := c.Registry.Resolve(ctx, key.repository, key.digest)
	if errors.Is(err, registry.ErrNotFound) {
		return missing
	}
	return err
}

// find returns the configuration of a verifier. It fails unless its program exists.
func (c *Checker) find(name string) (config.Verifier, error) {
	i := slices.IndexFunc(c.Config.Verifiers, func(entry config.Verifier) bool { return entry.Name == name })
	if i < 0 {
		return config.Verifier{}, errors.New("the configuration has no verifier with this name")
	}

	entry := c.Config.Verifiers[i]
	return entry, c.Env.ProgramsOrReal().Check(entry.Command[0])
}

// runProgram runs the program of a verifier in a directory of its own, which has the login for the gateway.
func (c *Checker) runProgram(
	ctx context.Context, entry config.Verifier, gateway *gateway, digest string, output *tail,
) (exitCode int, _ error) {
	if err := os.MkdirAll(c.workDir(), 0o700); err != nil {
		return 0, err
	}
	dir, err := os.MkdirTemp(c.workDir(), "")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)

	// The variables must name the directory even if the program changes to another one.
	dir, err = filepath.Abs(dir)
	if err != nil {
		return 0, err
	}
	if err := os.WriteFile(filepath.Join(dir, "config.json"), gateway.dockerConfig(), 0o600); err != nil {
		return 0, err
	}

	return c.Env.ProgramsOrReal().Run(ctx, env.Command{
		Args:      append(slices.Clone(entry.Command), gateway.address+"/"+gateway.repository+"@"+digest),
		Variables: []string{"DOCKER_CONFIG=" + dir, "TMPDIR=" + dir},
		Dir:       dir,
		Output:    output,
	})
}

// tail is a writer that keeps the last maxOutputBytes.
type tail struct{ bytes []byte }

func (t *tail) Write(p []byte) (int, error) {
	t.bytes = append(t.bytes, p[max(0, len(p)-maxOutputBytes):]...)
	if surplus := len(t.bytes) - maxOutputBytes; surplus > 0 {
		t.bytes = bytes.Clone(t.bytes[surplus:])
	}
	return len(p), nil
}

// lastLine returns the last line of a text that is not blank, without the characters that control a terminal.
func lastLine(text string) string {
	for _, line := range slices.Backward(strings.Split(text, "\n")) {
		if printable := phrase.PrintableLine(line, maxReasonChars); printable != "" {
			return printable
		}
	}
	return ""
}
