package setup

import (
	"net"
	"syscall"
)

// peerUID returns the user ID of the process at the other end of a socket, or -1 if it can't be determined.
func peerUID(c *net.UnixConn) int {
	id := -1
	raw, err := c.SyscallConn()
	if err != nil {
		return id
	}

	// Control fails only if the connection is closed.
	_ = raw.Control(func(fd uintptr) {
		if peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
			id = int(peer.Uid)
		}
	})
	return id
}
