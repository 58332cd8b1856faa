//go:build linux

package kube

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var programs = []string{
	"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl", "helm",
	"coredns", "containerd", "ctr", "runc", "iptables", "ip", "unshare", "nsenter", "setpriv", "bash",
}

const howToInstall = `".ci/run cluster" installs the programs if it finds apt-get and micromamba. Or run ` +
	`"apt-get install containerd containernetworking-plugins iptables iproute2" and ` +
	`"micromamba create -p DIR -c conda-forge kubernetes=1.34 kubernetes-helm etcd coredns", and add DIR/bin to PATH`

// skipUnlessPossible skips the test if this machine can't run a cluster.
func skipUnlessPossible(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("a Kubernetes cluster needs root")
	}
	var missing []string
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			missing = append(missing, program)
		}
	}
	if cniDir() == "" {
		missing = append(missing, "the CNI plugins")
	}
	if len(missing) > 0 {
		t.Skipf("a Kubernetes cluster needs %s. %s", strings.Join(missing, ", "), howToInstall)
	}
}

// cniDir returns the directory of the CNI plugins, or "" if they are not installed.
func cniDir() string {
	for _, dir := range []string{"/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"} {
		if _, err := os.Stat(filepath.Join(dir, "ptp")); err == nil {
			return dir
		}
	}
	return ""
}
