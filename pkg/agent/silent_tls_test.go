package agent

import (
	"fmt"
	"testing"
)

// TestSilentClients_AreDisconnected: each listener closes a connection whose client sends nothing, sends no
// certificate, or stops in the middle of the handshake.
func TestSilentClients_AreDisconnected(t *testing.T) { inWorld(t, testSilentClientsAreDisconnected) }

func testSilentClientsAreDisconnected(t *testing.T) {
	s := runSecured(t)
	for name, addr := range map[string]string{
		"fabric": s.Config.Fabric.Listen, "raft": s.Config.Raft.Listen, "http": s.Config.HTTP.Listen,
	} {
		for _, said := range [][]byte{nil, {0x16, 3, 1, 0, 200}} { // nothing, or the beginning of a ClientHello
			conn, err := dialer(t)(t.Context(), addr)
			must(t, err)
			_, _ = conn.Write(said)
			expectEnd(t, fmt.Sprintf("%s after %d bytes", name, len(said)), conn)
		}
		if name == "http" {
			continue // needs no certificate
		}
		if conn, err := dialTLS(t, addr, "h2"); err == nil { // otherwise it was refused at once
			expectEnd(t, name+" without a certificate", conn)
		}
	}
}
