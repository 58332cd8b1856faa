package halfopen

import (
	"net"
	"net/http"
)

// MaxUnused is the maximum number of open connections that never carried a request.
const MaxUnused = 256

// CloseUnused makes the server's Shutdown close the connections that have never carried a request. Clients
// open such connections in advance, and Shutdown would otherwise wait five seconds for their first request.
// CloseUnused also limits their number to MaxUnused.
//
// Call it before the server starts to serve.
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
