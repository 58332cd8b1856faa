//go:build linux

package kube

import (
	"bytes"
	_ "embed"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

//go:embed scripts/host.sh
var hostScript string

// Host is a set of namespaces in which programs run. They are killed at the end of the test.
type Host struct {
	Name string
	IP   string
	// Dir is a directory for the test's files, and HOME on the host. It has the same path inside and outside.
	Dir string

	t   testing.TB
	pid int // of the host's first process, as the test sees it
}

func startHost(t testing.TB, name, ip string) *Host {
	t.Helper()
	dir, err := os.MkdirTemp("", "fanout-"+name+"-")
	check(t, err)
	h := &Host{Name: name, IP: ip, Dir: dir, t: t}
	cgroups, err := cgroupPaths(filepath.Base(dir))
	check(t, err)
	script := filepath.Join(dir, "host.sh")
	check(t, os.WriteFile(script, []byte(hostScript), 0o600))

	var stderr bytes.Buffer
	cmd := exec.Command("bash", script, "supervise")
	cmd.Env = append(os.Environ(), "NAME="+name, "DIR="+dir, "CGROUPS="+strings.Join(cgroups, " "))
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // It must survive Ctrl-C, to remove the host.
	stdin, err := cmd.StdinPipe()
	check(t, err)
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() {
		stdin.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("the host %s: %v: %s", name, err, &stderr)
		}
	})
	if _, err := fmt.Fscan(stdout, &h.pid); err != nil {
		t.Fatalf("the host %s did not start: %v", name, err)
	}

	enter := fmt.Sprintf(enterScript, strings.Join(cgroups, " "), dir, os.Getenv("PATH"), h.pid)
	check(t, os.WriteFile(h.enter(), []byte(enter), 0o600))
	return h
}

// enterScript runs its arguments on a host. nsenter forks, so setpriv makes the program end together with nsenter.
const enterScript = `set -e
for cgroup in %s; do echo 0 >"$cgroup/programs/cgroup.procs"; done
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY XDG_CACHE_HOME XDG_CONFIG_HOME XDG_DATA_HOME XDG_RUNTIME_DIR
export HOME=%[2]q TMPDIR=%[2]q PATH=/run/bin:%[3]q KUBECONFIG=/etc/kubernetes/kubeconfig
exec nsenter --target %[4]d --net --mount --uts --ipc --pid --cgroup setpriv --pdeathsig KILL env --chdir "$PWD" "$@"
`

func (h *Host) enter() string { return filepath.Join(h.Dir, "enter") }

// cgroupPaths returns the path of a new cgroup in each hierarchy.
func cgroupPaths(name string) ([]string, error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	var paths []string
	for line := range strings.Lines(string(own)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if controllers := strings.TrimPrefix(fields[1], "name="); controllers != "" {
			paths = append(paths, filepath.Join("/sys/fs/cgroup", controllers, fields[2], name))
		}
	}
	if len(paths) == 0 {
		// In version 2, the test's own cgroup can't give controllers to a child, because it has processes.
		paths = []string{filepath.Join("/sys/fs/cgroup", name)}
	}
	return paths, nil
}

// command prepares a program to run on the host. Any signal that ends the command's process kills the program.
func (h *Host) command(program string, args ...string) *exec.Cmd {
	return exec.Command("sh", append([]string{h.enter(), program}, args...)...)
}

// run runs a program on the host, and returns its standard output. The error has its standard error. stdin may be nil.
func (h *Host) run(stdin io.Reader, program string, args ...string) (string, error) {
	var stdout, stderr strings.Builder
	cmd := h.command(program, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, &stdout, &stderr
	if err := cmd.Run(); err != nil {
		line := strings.Join(append([]string{program}, args...), " ")
		return stdout.String(), fmt.Errorf("on %s: %s: %w: %s", h.Name, line, err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// Shell runs a bash script on the host, and returns its standard output. The script stops at the first command that
// fails, and the error then has its standard error. stdin may be nil.
func (h *Host) Shell(stdin io.Reader, script string) (string, error) {
	return h.run(stdin, "bash", "-e", "-o", "pipefail", "-c", script)
}

// Must is like Shell without input, and ends the test if the script fails.
func (h *Host) Must(script string) string {
	h.t.Helper()
	out, err := h.Shell(nil, script)
	if err != nil {
		h.t.Fatalf("%v\n%s", err, out)
	}
	return out
}

// Serve starts a program in the background. Its output is appended to /var/log/NAME.log on the host, whose end is
// printed if the test fails. The program is killed at the end of the test.
func (h *Host) Serve(name, program string, args ...string) {
	h.t.Helper()
	log, err := os.OpenFile(h.outside("/var/log/"+name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	check(h.t, err)
	cmd := h.command(program, args...)
	cmd.Stdout, cmd.Stderr = log, log
	check(h.t, cmd.Start())
	go func() {
		defer log.Close()
		fmt.Fprintf(log, "%s has ended: %v\n", name, cmd.Wait())
	}()
}

// outside returns the path under which the test finds a file of the host. It must not lead through an absolute link.
func (h *Host) outside(path string) string { return fmt.Sprintf("/proc/%d/root%s", h.pid, path) }

// WriteFile writes a file of the host, and makes its directory.
func (h *Host) WriteFile(path, content string) {
	h.t.Helper()
	_, err := h.run(strings.NewReader(content), "sh", "-ec", `mkdir -p "$1"; cat >"$2"`, "sh", filepath.Dir(path), path)
	check(h.t, err)
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
