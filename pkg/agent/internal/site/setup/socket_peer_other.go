//go:build !linux

package setup

import "net"

// peerOf returns -1: on this system it is not known who uses a socket.
func peerOf(*net.UnixConn) int { return -1 }
