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
	// inspect returns a setting that prevents the runtime from using the node's files, or nil if it finds
	// none. It returns an error if the runtime does not answer.
	inspect(ctx context.Context) (badSetting *problem, err error)
	// pull requests an image from a registry, even if the node already has the image. Only runtimes for
	// Kubernetes use the login of the pod.
	pull(ctx context.Context, image string, pod login) error
	// pauseImage returns the image that each pod needs, or "" if that is not known.
	pauseImage(ctx context.Context) string
	// remove deletes an image from the node.
	remove(ctx context.Context, image string) error
	// startHint returns the advice for a runtime that does not answer.
	startHint() string
	// reloadHint returns the advice on how to make the runtime read its files again.
	reloadHint() string
}

// newRuntime returns the runtime with the given name, which is one of mirror.Runtimes. The runtimes of Kubernetes
// are used through the Container Runtime Interface (CRI) at their socket, and the others through their command.
func newRuntime(name string, opts Options) runtime {
	const rancherSocket = "/run/k3s/containerd/containerd.sock" // RKE2 uses it, too
	criAt := func(socket, reload string) cri {
		return cri{socket: cmp.Or(opts.Socket, socket), reload: reload}
	}

	switch name {
	case "containerd":
		return containerd{
			cri:        criAt("/run/containerd/containerd.sock", "restart containerd"),
			configPath: opts.ContainerdConfig,
		}
	case "k3s":
		return criAt(rancherSocket, "restart k3s or k3s-agent")
	case "rke2":
		return criAt(rancherSocket, "restart rke2-server or rke2-agent")
	case "cri-o":
		return criAt("/run/crio/crio.sock", "reload CRI-O")
	case "docker":
		return docker{cliRuntime{name: name, reload: "restart Docker"}}
	default: // Podman
		return cliRuntime{name: name, reload: "check that no other registries.conf of Podman replaces the one from fanout"}
	}
}

// cliRuntime is a runtime that is used through its command, such as Docker or Podman. The command pulls with
// the logins that the user has stored in it.
type cliRuntime struct {
	name   string // the name of the command
	reload string // the result of reloadHint
}

// inspect implements runtime. It checks no settings, and lists the images only to see whether the runtime answers.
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

// commandOutput runs a command and returns its standard output. If the command fails, the error includes its
// standard error output.
func commandOutput(ctx context.Context, name string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second // a child of the command may keep its output open

	out, err := cmd.Output()
	if err == nil {
		return out, nil
	}

	// If ctx has ended, that is a better explanation than the signal that has killed the command.
	err = fmt.Errorf("%s %s: %w", name, args[0], cmp.Or(ctx.Err(), err))
	if message := bytes.TrimSpace(stderr.Bytes()); len(message) > 0 {
		err = fmt.Errorf("%w: %s", err, message)
	}
	return nil, err
}
