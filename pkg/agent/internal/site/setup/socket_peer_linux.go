package setup

import (
	"net"
	"syscall"
)

// peerOf returns the number of the user at the other end of a socket; -1: it is not known.
func peerOf(c *net.UnixConn) int {
	id := -1
	raw, err := c.SyscallConn()
	if err != nil {
		return id
	}
	_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
		if peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
			id = int(peer.Uid)
		}
	})
	return id
}
