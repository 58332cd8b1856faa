package setup

import (
	"net"
	"os/user"
	"strconv"
)

// SocketUsers names the users of an agent's socket: the address of each client is its user on this machine.
type SocketUsers struct{ net.Listener }

// Accept implements net.Listener.
func (l SocketUsers) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if u, ok := c.(*net.UnixConn); ok {
		return socketClient{c, userName(peerOf(u))}, err
	}
	return c, err
}

// userName returns the name of a user of this machine, or the number if it has none; "" for a number below 0.
func userName(id int) socketUser {
	if id < 0 {
		return ""
	}
	number := strconv.Itoa(id)
	if u, err := user.LookupId(number); err == nil {
		return socketUser(u.Username)
	}
	return socketUser(number)
}

type socketClient struct {
	net.Conn
	user socketUser
}

// RemoteAddr implements net.Conn.
func (c socketClient) RemoteAddr() net.Addr { return c.user }

// socketUser is the address of a client.
type socketUser string

// Network implements net.Addr.
func (socketUser) Network() string { return "unix" }

// String implements net.Addr.
func (u socketUser) String() string { return string(u) }
