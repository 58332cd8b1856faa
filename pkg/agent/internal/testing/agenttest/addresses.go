// Package agenttest has what tests of the agent's packages share.
package agenttest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
)

// Agents of this process listen on a loopback address of its own, each on the next port. What listens on any free port
// of 127.0.0.1 can't take one of theirs.
var (
	ownHost  = fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250), 1+rand.IntN(250))
	lastPort atomic.Uint32
)

// FreeAddr returns an address to listen on.
func FreeAddr() string { return fmt.Sprintf("%s:%d", ownHost, 10_000+lastPort.Add(1)) }

// ClosedAddr returns an address that refuses connections. It stays bound until the test ends, so nothing else can
// listen there.
func ClosedAddr(t testing.TB) string {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(fd) })
	addr := netip.MustParseAddrPort(FreeAddr())
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Port: int(addr.Port()), Addr: addr.Addr().As4()}); err != nil {
		t.Fatalf("binding %s: %v", addr, err)
	}
	return addr.String()
}
