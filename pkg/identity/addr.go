package identity

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// IsLoopback reports whether an address, HOST:PORT, can be reached only from this machine. Without TLS,
// fanout listens on and dials only such addresses. Host names are not resolved: only localhost counts as
// loopback. An empty host means all interfaces, which is not loopback.
func IsLoopback(addr string) (bool, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false, fmt.Errorf("address %q: %w; want HOST:PORT", clip(addr), err)
	}
	if port == "" {
		return false, fmt.Errorf("address %q: the port is missing; want HOST:PORT", clip(addr))
	}

	if strings.EqualFold(host, "localhost") {
		return true, nil
	}

	ip, err := netip.ParseAddr(host)
	if err != nil {
		return false, nil // a host name
	}
	return ip.Unmap().IsLoopback(), nil
}
