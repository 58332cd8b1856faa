//go:build !unix

package env

import "os/exec"

// runWithChildren runs cmd. This system has no process groups, so the children of the program may outlive it.
func runWithChildren(cmd *exec.Cmd) error { return cmd.Run() }
