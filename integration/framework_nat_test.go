// This file has a router that hides a host behind NAT.

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// natRouter connects one host to a cable. The host can open connections, and nobody can open one to it.
type natRouter struct {
	network *cable
	pid     int
}

// natRules are the rules of a natRouter. All of them apply only in its network namespace.
const natRules = `
table ip router {
	chain hide {
		type nat hook postrouting priority srcnat
		oifname eth0 masquerade
	}
	chain guard {
		type filter hook forward priority filter; policy drop
		iifname inside accept
		ct state established,related accept
	}
	chain outage {
		type filter hook forward priority filter - 1
	}
}`

// connectBehindNAT connects a host through a new router, which gets the cable's next address.
func (c *cable) connectBehindNAT(h *host) *natRouter {
	c.t.Helper()
	pid, err := namespace(c.t, 0, "echo 1 >/proc/sys/net/ipv4/ip_forward; echo '"+natRules+"' | nft --file -")
	if err != nil {
		c.t.Skipf("this test makes a router with NAT, which is not possible here: %v", err)
	}
	r := &natRouter{network: c, pid: pid}
	c.connect(&host{name: "the router of " + h.name, pid: pid})

	r.run(fmt.Sprint("ip link add inside type veth peer name eth0 netns ", h.pid))
	r.run("ip addr add 192.168.7.1/24 dev inside; ip link set inside up")
	h.run("ip addr add 192.168.7.2/24 dev eth0")
	h.run("ip link set eth0 up")
	h.run("ip route add default via 192.168.7.1")
	return r
}

func (r *natRouter) run(script string) {
	r.network.t.Helper()
	if out, err := exec.Command("nsenter", "-t", fmt.Sprint(r.pid), "-n", "sh", "-ec", script).CombinedOutput(); err != nil {
		r.network.t.Fatalf("router# %s: %v: %s", script, err, out)
	}
}

// cut drops all packets, so that neither side gets a reset.
func (r *natRouter) cut() { r.run("nft add rule ip router outage drop") }

func (r *natRouter) restore() { r.run("nft flush chain ip router outage") }

// traffic returns how many bytes have gone down to the host, and up from it.
func (r *natRouter) traffic() (down, up int64) {
	r.network.t.Helper()
	table, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", r.pid))
	if err != nil {
		r.network.t.Fatal(err)
	}

	const receivedColumn, sentColumn = 0, 8
	_, row, _ := strings.Cut(string(table), "inside:")
	columns := strings.Fields(row)
	up, _ = strconv.ParseInt(columns[receivedColumn], 10, 64)
	down, _ = strconv.ParseInt(columns[sentColumn], 10, 64)
	return down, up
}
