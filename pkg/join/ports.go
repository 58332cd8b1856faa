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
	// maxPortAttempts is how many sets of ports FindPorts tries.
	maxPortAttempts = 100
	// portStep is the distance between two of them.
	portStep = 10
)

// Ports of an agent; "" means the usual one.
type Ports struct{ Fabric, Raft, HTTP string }

func (p Ports) fabric() string { return cmp.Or(p.Fabric, FabricPort) }
func (p Ports) raft() string   { return cmp.Or(p.Raft, RaftPort) }
func (p Ports) http() string   { return cmp.Or(p.HTTP, HTTPPort) }

// FindPorts chooses the next free ports on this machine if others use the usual or configured ones, and finds out whether
// Host is an address of this machine. Host must be known. It returns a sentence for each change.
func (s *Site) FindPorts() (notes []string, err error) {
	return s.findPorts(func(address string) error {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		return l.Close()
	})
}

// findPorts does the work of FindPorts. listen tries to listen on an address.
func (s *Site) findPorts(listen func(address string) error) (notes []string, err error) {
	isTaken := func(address string) bool { return errors.Is(listen(address), syscall.EADDRINUSE) }
	if net.ParseIP(s.Host) != nil {
		s.Forwarded = errors.Is(listen(net.JoinHostPort(s.Host, "0")), syscall.EADDRNOTAVAIL)
	}
	initial := s.Ports
	for n := 0; isTaken(s.listenAddress(s.Ports.fabric())) || isTaken(s.listenAddress(s.Ports.raft())) || s.HTTPListen == "" && isTaken(s.httpAddress()); {
		n++
		if n == maxPortAttempts {
			return nil, fmt.Errorf("the ports %s, %s and %s are taken, and so are the next ones up to %s; stop what uses them",
				initial.fabric(), initial.raft(), initial.http(), s.Ports.http())
		}
		s.Ports = Ports{addToPort(initial.fabric(), n*portStep), addToPort(initial.raft(), n*portStep), addToPort(initial.http(), n*portStep)}
	}
	if s.Ports != initial {
		notes = append(notes, fmt.Sprintf("One of the ports %s, %s and %s is taken, so the agent uses %s, %s and %s.",
			initial.fabric(), initial.raft(), initial.http(), s.Ports.fabric(), s.Ports.raft(), s.Ports.http()))
	}
	for _, x := range []struct {
		what    string
		address string
		chosen  *string
		listens bool
	}{{"web page", s.HTTPListen, &s.HTTPListen, s.HTTPListen != ""}, {"registry", s.registryListen(), &s.Registry.Listen, s.hasEmbeddedRegistry()}} {
		if !x.listens {
			continue
		}
		free, err := nextFreeAddress(x.address, isTaken)
		if err != nil {
			return nil, fmt.Errorf("the agent's %s: %w", x.what, err)
		}
		if free != x.address {
			*x.chosen = free
			notes = append(notes, fmt.Sprintf("Port %s is taken, so the agent's %s uses %s.", portOf(x.address), x.what, portOf(free)))
		}
	}
	return notes, nil
}

// nextFreeAddress returns an address with the first free port from its own on. An address that is not valid is returned as it is.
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

// addToPort returns the n-th port after another.
func addToPort(port string, n int) string {
	first, _ := strconv.Atoi(port)
	return strconv.Itoa(first + n)
}
