//go:build !linux

package setup

import "net"

// peerUID returns -1, since the user at the other end of a socket is determined only on Linux.
func peerUID(*net.UnixConn) int { return -1 }
