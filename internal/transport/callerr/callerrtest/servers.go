// Package callerrtest starts servers on which calls fail, for tests of the errors.
package callerrtest

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http/httptest"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/ports"
)

// Servers has the addresses of the servers.
type Servers struct {
	Down      string         // nothing listens
	Closing   string         // closes every connection at once
	Silent    string         // accepts connections and sends nothing
	Web       string         // speaks HTTP/1.1 without TLS
	TLS       string         // has a certificate of an unknown authority
	ClientTLS string         // requires a client certificate
	Roots     *x509.CertPool // the authority of ClientTLS
}

// Start starts the servers, which end with the test.
func Start(t *testing.T) Servers {
	t.Helper()
	web := httptest.NewServer(nil)
	t.Cleanup(web.Close)
	unknown := startTLS(t, tls.NoClientCert)
	strict := startTLS(t, tls.RequireAndVerifyClientCert)
	roots := x509.NewCertPool()
	roots.AddCert(strict.Certificate())
	return Servers{
		Down:      ports.Closed(t),
		Closing:   listen(t, func(c net.Conn) { _ = c.Close() }),
		Silent:    listen(t, func(c net.Conn) { <-t.Context().Done(); _ = c.Close() }),
		Web:       web.Listener.Addr().String(),
		TLS:       unknown.Listener.Addr().String(),
		ClientTLS: strict.Listener.Addr().String(),
		Roots:     roots,
	}
}

func startTLS(t *testing.T, auth tls.ClientAuthType) *httptest.Server {
	s := httptest.NewUnstartedServer(nil)
	s.EnableHTTP2, s.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	s.TLS = &tls.Config{ClientAuth: auth, MinVersion: tls.VersionTLS13}
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

// listen accepts connections and calls then with each.
func listen(t *testing.T, then func(net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go then(c)
		}
	}()
	return l.Addr().String()
}
