package join

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strconv"
	"syscall"
)

const (
	// maxPortAttempts is how many ports, or sets of ports, FindPorts tries before it gives up.
	maxPortAttempts = 100
	// portStep is added to each of the agent's three ports to get the next set.
	portStep = 10
)

// Ports are the ports of an agent. An empty field means the default port.
type Ports struct{ Fabric, Raft, HTTP string }

func (p Ports) fabric() string { return cmp.Or(p.Fabric, FabricPort) }
func (p Ports) raft() string   { return cmp.Or(p.Raft, RaftPort) }
func (p Ports) http() string   { return cmp.Or(p.HTTP, HTTPPort) }

// FindPorts replaces each port of the site that another program uses with the next free one. It returns a
// sentence for each change, to be displayed to the user.
//
// Host must be set. If Host is an IP address that does not belong to this machine, FindPorts also sets
// Forwarded.
func (s *Site) FindPorts() (notes []string, err error) {
	return s.findPorts(func(address string) error {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		return l.Close()
	})
}

// findPorts implements FindPorts. listen tries to listen on an address and returns the error, so that tests
// can replace it.
func (s *Site) findPorts(listen func(address string) error) (notes []string, err error) {
	isTaken := func(address string) bool { return errors.Is(listen(address), syscall.EADDRINUSE) }
	if net.ParseIP(s.Host) != nil {
		// Port 0 means any free port, so this tests only whether the address belongs to this machine.
		s.Forwarded = errors.Is(listen(net.JoinHostPort(s.Host, "0")), syscall.EADDRNOTAVAIL)
	}

	initial := s.Ports
	if err := s.moveAgentPorts(isTaken); err != nil {
		return nil, err
	}
	if s.Ports != initial {
		notes = append(notes, fmt.Sprintf("One of the ports %s, %s and %s is taken, so the agent uses %s, %s and %s.",
			initial.fabric(), initial.raft(), initial.http(), s.Ports.fabric(), s.Ports.raft(), s.Ports.http()))
	}

	for _, l := range s.separateListeners() {
		free, err := nextFreeAddress(l.address, isTaken)
		if err != nil {
			return nil, fmt.Errorf("the agent's %s: %w", l.what, err)
		}
		if free != l.address {
			*l.setting = free
			notes = append(notes, fmt.Sprintf("Port %s is taken, so the agent's %s uses %s.",
				portOf(l.address), l.what, portOf(free)))
		}
	}
	return notes, nil
}

// moveAgentPorts changes s.Ports until all of them are free. The ports for the fabric, raft and the web page
// move together: from 7400-7402 to 7410-7412, and so on.
func (s *Site) moveAgentPorts(isTaken func(address string) bool) error {
	initial := s.Ports
	for n := 1; s.isAnyAgentPortTaken(isTaken); n++ {
		if n == maxPortAttempts {
			return fmt.Errorf("the ports %s, %s and %s are taken, and so are the next ones up to %s; stop what uses them",
				initial.fabric(), initial.raft(), initial.http(), s.Ports.http())
		}
		s.Ports = Ports{
			Fabric: addToPort(initial.fabric(), n*portStep),
			Raft:   addToPort(initial.raft(), n*portStep),
			HTTP:   addToPort(initial.http(), n*portStep),
		}
	}
	return nil
}

// isAnyAgentPortTaken reports whether another program uses one of s.Ports.
func (s *Site) isAnyAgentPortTaken(isTaken func(address string) bool) bool {
	if isTaken(s.listenAddress(s.Ports.fabric())) || isTaken(s.listenAddress(s.Ports.raft())) {
		return true
	}
	// A web page with its own address does not use Ports.HTTP.
	return s.HTTPListen == "" && isTaken(s.httpAddress())
}

// separateListener is a listener whose port is not in Site.Ports. It moves to the next free port on its own.
type separateListener struct {
	what    string  // its name in messages
	address string  // where it would listen
	setting *string // the field of Site that receives another address
}

// separateListeners returns the web page, if it has its own address, and the registry, if it is embedded.
func (s *Site) separateListeners() (list []separateListener) {
	if s.HTTPListen != "" {
		list = append(list, separateListener{what: "web page", address: s.HTTPListen, setting: &s.HTTPListen})
	}
	if s.hasEmbeddedRegistry() {
		list = append(list, separateListener{what: "registry", address: s.registryListen(), setting: &s.Registry.Listen})
	}
	return list
}

// nextFreeAddress returns address if its port is free, and otherwise the same host with the next free port. An
// address that is not valid is returned unchanged.
func nextFreeAddress(address string, isTaken func(string) bool) (string, error) {
	host, first, err := net.SplitHostPort(address)
	if err != nil {
		return address, nil
	}

	port := first
	for n := 1; isTaken(net.JoinHostPort(host, port)); n++ {
		if n == maxPortAttempts {
			return "", fmt.Errorf("the ports %s to %s are taken; stop what uses them", first, port)
		}
		port = addToPort(first, n)
	}
	return net.JoinHostPort(host, port), nil
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// addToPort returns the port whose number is higher by n.
func addToPort(port string, n int) string {
	first, _ := strconv.Atoi(port)
	return strconv.Itoa(first + n)
}
