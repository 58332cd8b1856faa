package diagnose

import (
	"context"
	"net"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// checkPorts checks whether the addresses that this site advertises lead to an agent, and whether the raft
// ports of the other members can be reached. A firewall may block the raft port of an agent whose fabric port
// is open.
func (d *Doctor) checkPorts(ctx context.Context) []Check {
	type port struct {
		name, fix string
		// failure makes the check if the port can't be reached. It is Warn or Fail.
		failure func(name, detail, fix string) Check
		connect func(context.Context) error
	}
	var ports []port

	addOwnPort := func(key, addr string, connect func(context.Context) error) {
		// An address such as 0.0.0.0 leads each agent back to itself, so a connection to it proves nothing.
		if addr != "" && !isWildcard(addr) {
			ports = append(ports, port{
				name: key + " " + addr,
				fix: "set " + key + " to an address at which other agents reach this machine, " +
					"or open that port; they may reach it even if this machine does not",
				failure: Warn,
				connect: connect,
			})
		}
	}

	fabricAddr := d.Config.Fabric.Advertise
	raftAddr := d.Config.Raft.Advertise
	addOwnPort("fabric.advertise", fabricAddr, func(ctx context.Context) error { return d.askHealth(ctx, fabricAddr) })
	addOwnPort("raft.advertise", raftAddr, func(ctx context.Context) error { return d.dial(ctx, raftAddr) })

	// An unreachable member is a failure, since the group can decide nothing without its members.
	for _, s := range d.Node.Servers() {
		if s.Site != d.Config.Site {
			ports = append(ports, port{
				name:    "raft port of " + s.Site,
				fix:     d.FixUnreachable(s.Site),
				failure: Fail,
				connect: func(ctx context.Context) error { return d.dial(ctx, s.Addr) },
			})
		}
	}

	return inParallel(len(ports), func(i int) Check {
		p := ports[i]
		if err := p.connect(ctx); err != nil {
			return p.failure(p.name, "it can't be reached from here ("+wording.Of(err)+")", p.fix)
		}
		return pass(p.name, "it can be reached from here")
	})
}

// isWildcard reports whether an address stands for all addresses of a machine, like 0.0.0.0:7400.
func isWildcard(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return net.ParseIP(host).IsUnspecified()
}

// dial tests whether a TCP connection to an address can be opened.
func (d *Doctor) dial(ctx context.Context, addr string) error {
	conn, err := d.Env.DialWithin(doctorTimeout)(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}

// askHealth tests whether an agent at a fabric address answers a health request. The reported health is
// ignored.
func (d *Doctor) askHealth(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	conn, err := d.Peers.Conn(ctx, addr)
	if err != nil {
		return err
	}
	_, err = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	return err
}
