package node

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"time"
)

// runtime is a container runtime on this machine.
type runtime interface {
	// inspect returns a setting that keeps it from using the node's files, or nil. The error is set if it does not answer.
	inspect(ctx context.Context) (badSetting *problem, err error)
	// pull asks a registry for an image, even if the node has it. Only runtimes for Kubernetes use the login of a pod.
	pull(ctx context.Context, image string, pod login) error
	// pauseImage returns the image that each pod needs, or "" if that is not known.
	pauseImage(ctx context.Context) string
	remove(ctx context.Context, image string) error
	// startHint is the fix if it does not answer.
	startHint() string
	// reloadHint says how to make it read its files again.
	reloadHint() string
}

func newRuntime(name string, opts Options) runtime {
	const rancherSocket = "/run/k3s/containerd/containerd.sock" // RKE2 uses it, too
	criAt := func(socket, reload string) cri {
		return cri{socket: cmp.Or(opts.Socket, socket), reload: reload}
	}
	switch name {
	case "containerd":
		return containerd{criAt("/run/containerd/containerd.sock", "restart containerd"), opts.ContainerdConfig}
	case "k3s":
		return criAt(rancherSocket, "restart k3s or k3s-agent")
	case "rke2":
		return criAt(rancherSocket, "restart rke2-server or rke2-agent")
	case "cri-o":
		return criAt("/run/crio/crio.sock", "reload CRI-O")
	case "docker":
		return docker{cliRuntime{name, "restart Docker"}}
	}
	return cliRuntime{name, "check that no other registries.conf of Podman replaces the one from fanout"}
}

// cliRuntime is a runtime that people use through its command, which also has their logins.
type cliRuntime struct{ name, reload string }

func (p cliRuntime) inspect(ctx context.Context) (*problem, error) {
	_, err := commandOutput(ctx, p.name, "images", "--quiet")
	return nil, err
}

func (p cliRuntime) pauseImage(context.Context) string { return "" }

func (p cliRuntime) pull(ctx context.Context, image string, _ login) error {
	_, err := commandOutput(ctx, p.name, "pull", "--quiet", "--", image)
	return err
}

func (p cliRuntime) remove(ctx context.Context, image string) error {
	_, err := commandOutput(ctx, p.name, "rmi", "--", image)
	return err
}

func (p cliRuntime) startHint() string {
	return fmt.Sprintf("make \"%s images\" work for the user who runs this command", p.name)
}

func (p cliRuntime) reloadHint() string { return p.reload }

// commandOutput runs a program, and returns what it prints.
func commandOutput(ctx context.Context, name string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err == nil {
		return out, nil
	}
	err = fmt.Errorf("%s %s: %w", name, args[0], cmp.Or(ctx.Err(), err))
	if message := bytes.TrimSpace(stderr.Bytes()); len(message) > 0 {
		err = fmt.Errorf("%w: %s", err, message)
	}
	return nil, err
}
