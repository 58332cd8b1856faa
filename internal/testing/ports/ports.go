// Package ports reserves TCP ports for tests.
package ports

import (
	"net"
	"testing"
)

// Closed returns a loopback address that refuses connections. Until the test ends, the kernel does not give its
// port to a server that asks for any free one. The test itself may listen there.
func Closed(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	// An open connection keeps the port in use after the listener is closed.
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Close() })
	return l.Addr().String()
}
