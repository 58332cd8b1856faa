package world

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// firstFreePort is where the ports begin that a host chooses by itself.
const firstFreePort = 32768

// Process is a program that runs on a host. It owns the listeners and connections that were opened through its Env.
type Process struct {
	Env *env.Env

	host  *Host
	ended bool
	conns map[*conn]struct{} // its part of World.conns
}

// Process starts a process. On a host that is off, it has ended already.
func (h *Host) Process() *Process {
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	p := &Process{host: h, ended: h.off, conns: map[*conn]struct{}{}}
	p.Env = &env.Env{
		Listen: p.listen, Dial: p.dial, DiskSpace: h.diskSpace, DiskFault: h.diskFault, MachineTime: h.Now,
		Rand: env.Seeded(h.nextSeed()), NoSync: true,
	}
	h.processes = append(h.processes, p)
	return p
}

// Env returns the surroundings of a new process that the test does not need to kill.
func (h *Host) Env() *env.Env { return h.Process().Env }

func (h *Host) diskSpace(string) (free, total int64, ok bool) {
	if h.full.Load() != nil {
		return 0, diskSize, true
	}
	return diskSize, diskSize, true
}

func (h *Host) diskFault(op string) error {
	if refuses := h.full.Load(); refuses != nil && (*refuses)(op) {
		return syscall.ENOSPC
	}
	return nil
}

// Kill ends a process for the rest of the world: its connections are reset and its ports are free. Its goroutines
// still run and can write files, but all their calls to the network fail.
func (p *Process) Kill() {
	p.host.w.mu.Lock()
	defer p.host.w.mu.Unlock()
	p.end()
}

func (p *Process) end() {
	if p.ended {
		return
	}
	p.ended = true
	w := p.host.w
	for c := range p.conns {
		c.abort()
	}
	for _, l := range p.host.listeners {
		if l.process == p {
			l.close()
		}
	}
	w.wakeDials()
}

// endpoint is a parsed address.
type endpoint struct {
	host *Host
	key  string // in Host.listeners
	addr net.Addr
}

func (h *Host) tcp(port int) endpoint {
	return endpoint{h, strconv.Itoa(port), net.TCPAddrFromAddrPort(netip.AddrPortFrom(h.IP, uint16(port)))}
}

// freePort returns a port without a listener.
func (h *Host) freePort() endpoint {
	for {
		h.lastPort = firstFreePort + (h.lastPort+1)%firstFreePort
		if e := h.tcp(h.lastPort); h.listeners[e.key] == nil {
			return e
		}
	}
}

// parse returns what an address means on this host.
func (h *Host) parse(network, address string) (endpoint, error) {
	if network == "unix" {
		return endpoint{h, "unix:" + address, &net.UnixAddr{Net: network, Name: address}}, nil
	}
	if network != "tcp" {
		return endpoint{}, net.UnknownNetworkError(network)
	}
	name, service, err := net.SplitHostPort(address)
	if err != nil {
		return endpoint{}, err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return endpoint{}, &net.AddrError{Err: "invalid port", Addr: service}
	}
	if to := h.resolve(name); to != nil {
		return to.tcp(int(port)), nil
	}
	if net.ParseIP(name) != nil {
		return endpoint{}, os.NewSyscallError("connect", syscall.EHOSTUNREACH)
	}
	return endpoint{}, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
}

func (p *Process) listen(network, address string) (net.Listener, error) {
	h := p.host
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	at, err := h.parse(network, address)
	switch {
	case err != nil:
	case p.ended:
		err = net.ErrClosed
	case at.host != h:
		err = os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
	case at.key == "0":
		at = h.freePort()
	case h.listeners[at.key] != nil:
		err = os.NewSyscallError("bind", syscall.EADDRINUSE)
	}
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Addr: at.addr, Err: err}
	}
	l := &listener{process: p, at: at}
	l.changed.L = &h.w.mu
	h.listeners[at.key] = l
	return l, nil
}

func (p *Process) dial(ctx context.Context, network, address string) (net.Conn, error) {
	h := p.host
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	to, err := h.parse(network, address)
	if err == nil {
		err = p.handshake(ctx, to.host)
	}
	if err == nil && to.host.listeners[to.key] == nil {
		err = os.NewSyscallError("connect", syscall.ECONNREFUSED)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: to.addr, Err: err}
	}
	from := h.freePort().addr
	if network == "unix" {
		from = &net.UnixAddr{Net: network, Name: "@"}
	}
	l := to.host.listeners[to.key]
	client, server := connect(p, from, l.process, to.addr)
	l.waiting = append(l.waiting, server)
	l.changed.Signal()
	return client, nil
}

// handshake waits until the host answers, which takes one round trip. w.mu is held.
func (p *Process) handshake(ctx context.Context, to *Host) error {
	w := p.host.w
	changed := sync.NewCond(&w.mu)
	w.dials[changed] = struct{}{}
	defer delete(w.dials, changed)
	defer context.AfterFunc(ctx, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		changed.Broadcast()
	})()
	for start := time.Now(); ; {
		both := append(w.route(p.host, to), w.route(to, p.host)...)
		switch {
		case p.ended:
			return net.ErrClosed
		case ctx.Err() == context.DeadlineExceeded:
			return os.ErrDeadlineExceeded
		case ctx.Err() != nil:
			return ctx.Err()
		case both.is(cut):
			return os.NewSyscallError("connect", syscall.EHOSTUNREACH)
		case both.is(silent) || to.off:
			changed.Wait()
			start = time.Now()
		case time.Since(start) >= both.delay():
			return nil
		default:
			w.wait(changed, start.Add(both.delay()))
		}
	}
}

type listener struct {
	process *Process
	at      endpoint
	changed sync.Cond
	waiting []*conn
	closed  bool
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.at.addr }

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	for len(l.waiting) == 0 {
		if l.closed {
			return nil, &net.OpError{Op: "accept", Net: l.at.addr.Network(), Addr: l.at.addr, Err: net.ErrClosed}
		}
		l.changed.Wait()
	}
	c := l.waiting[0]
	l.waiting = l.waiting[1:]
	return c, nil
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	l.close()
	return nil
}

func (l *listener) close() {
	if l.closed {
		return
	}
	for _, c := range l.waiting {
		c.abort()
	}
	l.closed, l.waiting = true, nil
	delete(l.at.host.listeners, l.at.key)
	l.changed.Broadcast()
}
