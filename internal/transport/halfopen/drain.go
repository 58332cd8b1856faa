package halfopen

import (
	"net"
	"net/http"
)

// MaxUnused is the maximum number of open connections that never carried a request.
const MaxUnused = 256

// CloseUnused makes the server's Shutdown close connections that never carried a request. Clients open them in
// reserve, and Shutdown alone waits five seconds for the first request on each. It also bounds their number.
// Call it before the server serves.
func CloseUnused(server *http.Server) {
	unused := NewSet(MaxUnused)
	server.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateNew {
			unused.Add(c)
		} else {
			unused.Remove(c)
		}
	}
	server.RegisterOnShutdown(unused.Close)
}
