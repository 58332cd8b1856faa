package env

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"time"
)

// Programs runs other programs.
type Programs interface {
	// Check returns an error unless the file at path is a program.
	Check(path string) error
	// Run runs a program until it exits, and returns its exit code. It returns an error if the program could not be
	// started or was killed, as it is when ctx ends.
	Run(ctx context.Context, command Command) (exitCode int, err error)
}

// Command is one run of a program. No shell reads it.
type Command struct {
	// Args are the path of the program and its arguments.
	Args []string
	// Variables have the form NAME=VALUE. They are added to the environment of this process.
	Variables []string
	// Dir is the working directory.
	Dir string
	// Output receives both the standard output and the standard error, with one call at a time.
	Output io.Writer
}

// ProgramsOrReal returns e.Programs, or the programs of this machine if that is nil.
func (e *Env) ProgramsOrReal() Programs {
	if e == nil || e.Programs == nil {
		return processes{}
	}
	return e.Programs
}

// processes runs programs as processes of this machine.
type processes struct{}

// outputTimeout is how long Run waits for the end of the output after the program has ended. A child of the program
// can keep the output open.
const outputTimeout = time.Second

// Check implements Programs.
func (processes) Check(path string) error {
	_, err := exec.LookPath(path)

	// Each of these two errors would repeat the path.
	if lookErr, ok := errors.AsType[*exec.Error](err); ok {
		err = lookErr.Err
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// Run implements Programs.
func (processes) Run(ctx context.Context, command Command) (int, error) {
	cmd := exec.CommandContext(ctx, command.Args[0], command.Args[1:]...)
	cmd.Env = append(os.Environ(), command.Variables...)
	cmd.Dir = command.Dir
	cmd.Stdout = command.Output
	cmd.Stderr = command.Output
	cmd.WaitDelay = outputTimeout

	err := runWithChildren(cmd)
	if cmd.ProcessState != nil && cmd.ProcessState.Exited() {
		return cmd.ProcessState.ExitCode(), nil
	}
	return 0, err
}
