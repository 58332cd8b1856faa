package setup

import (
	"net"
	"os/user"
	"strconv"
)

// SocketUsers is a listener for the agent's Unix socket that identifies its clients. The RemoteAddr of each
// accepted connection is the name of the client's user on this machine.
type SocketUsers struct{ net.Listener }

// Accept implements net.Listener.
func (l SocketUsers) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if u, ok := c.(*net.UnixConn); ok {
		return socketClient{Conn: c, user: userName(peerUID(u))}, err
	}
	return c, err
}

// userName returns the name for a user ID of this machine, or the ID as text if it has no name. It returns ""
// for a negative ID.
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

// socketClient is a connection whose remote address is the client's user.
type socketClient struct {
	net.Conn
	user socketUser
}

// RemoteAddr implements net.Conn.
func (c socketClient) RemoteAddr() net.Addr { return c.user }

// socketUser is the name of a client's user, in the form of a net.Addr.
type socketUser string

// Network implements net.Addr.
func (socketUser) Network() string { return "unix" }

// String implements net.Addr.
func (u socketUser) String() string { return string(u) }
