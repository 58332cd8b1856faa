//go:build linux

package kube

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// The addresses are the same in every cluster.
const (
	HeadquartersIP = "10.200.0.1"
	NodeIP         = "10.200.0.2"
	serviceRange   = "10.96.0.0/16"
	podRange       = "10.244.0.0/16"
)

// connect links the two hosts.
func (c *Cluster) connect() {
	c.t.Helper()
	// This runs outside the hosts, where the IDs of both are known. The devices are never in the machine's network.
	link := fmt.Sprintf("link add uplink netns %d type veth peer name uplink netns %d", c.Node.pid, c.Headquarters.pid)
	if out, err := exec.Command("ip", strings.Fields(link)...).CombinedOutput(); err != nil {
		c.t.Fatalf("ip %s: %v: %s", link, err, out)
	}
	for _, h := range c.hosts() {
		h.Must("ip address add " + h.IP + "/24 dev uplink; ip link set uplink up")
	}
	// A packet to a Service needs some route before kube-proxy's rules see it.
	c.Node.Must("ip route add default via " + HeadquartersIP)
}

// Cut drops all packets between the node and headquarters. As on a real link, nobody gets an error.
func (c *Cluster) Cut() {
	c.t.Helper()
	for _, h := range c.hosts() {
		h.Must("iptables -w -t raw -A PREROUTING -i uplink -j DROP")
	}
}

// Restore undoes Cut.
func (c *Cluster) Restore() {
	c.t.Helper()
	for _, h := range c.hosts() {
		h.Must("iptables -w -t raw -F PREROUTING")
	}
}

// AddName makes a name resolve to an address in pods and on both hosts.
func (c *Cluster) AddName(name, ip string) {
	c.t.Helper()
	add := fmt.Sprintf("echo %s %s >>", ip, name)
	c.Headquarters.Must(add + "/etc/hosts")
	c.Node.Must(add + "/etc/hosts; " + add + "/etc/kubernetes/names")
	c.awaitName(name)
}

// awaitName waits until the cluster's DNS knows a name.
func (c *Cluster) awaitName(name string) {
	c.t.Helper()
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return c.Node.dial(ctx, network, NodeIP+":53")
	}}
	Eventually(c.t, "CoreDNS resolves "+name, func() error {
		_, err := resolver.LookupHost(c.t.Context(), name+".")
		return err
	})
}

// Transport returns a transport whose connections start at the host.
func (h *Host) Transport() *http.Transport {
	return &http.Transport{DialContext: h.dial, DisableKeepAlives: true}
}

// dial connects from the host to an IP address, or to a name in the host's /etc/hosts.
func (h *Host) dial(ctx context.Context, network, address string) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ip, err := h.resolve(name)
	if err != nil {
		return nil, err
	}
	there, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", h.pid))
	if err != nil {
		return nil, err
	}
	defer there.Close()

	// A socket belongs to the namespace of the thread that makes it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return nil, err
	}
	defer home.Close()
	if err := unix.Setns(int(there.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, fmt.Errorf("entering the network of %s: %w", h.Name, err)
	}
	defer func() {
		if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(fmt.Errorf("leaving the network of %s: %w", h.Name, err))
		}
	}()
	return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(ip, port))
}

func (h *Host) resolve(name string) (ip string, err error) {
	if net.ParseIP(name) != nil {
		return name, nil
	}
	hosts, err := os.ReadFile(h.outside("/etc/hosts"))
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(hosts)) {
		entry, _, _ := strings.Cut(line, "#")
		if fields := strings.Fields(entry); len(fields) > 1 && slices.Contains(fields[1:], name) {
			return fields[0], nil
		}
	}
	return "", fmt.Errorf("%s is not in /etc/hosts of %s: call AddName", name, h.Name)
}
