//go:build unix

package env

import (
	"os/exec"
	"syscall"
)

// runWithChildren runs cmd in a process group of its own, and kills the processes that remain of that group.
func runWithChildren(cmd *exec.Cmd) error {
	killGroup := func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = killGroup
	if err := cmd.Start(); err != nil {
		return err
	}

	err := cmd.Wait()
	_ = killGroup() // It fails if no process remains.
	return err
}
