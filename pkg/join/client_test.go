package join

import (
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net/http/httptest"
	"strings"
	"testing"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// TestApply_BehindAnIngress: a proxy that terminates TLS shows its own certificate, or does not know the protocol.
func TestApply_BehindAnIngress(t *testing.T) {
	for name, conf := range map[string]*tls.Config{
		"its certificate": {NextProtos: []string{Protocol}},
		"only HTTP":       {NextProtos: []string{"h2"}},
		"only TLS 1.2":    {MaxVersion: tls.VersionTLS12},
	} {
		ingress := httptest.NewUnstartedServer(nil)
		ingress.TLS, ingress.Config.ErrorLog = conf, log.New(io.Discard, "", 0)
		ingress.StartTLS()
		_, err := Apply(t.Context(), nil, []string{ingress.Listener.Addr().String()}, [][]byte{{1}}, "hq/gd", &joinv1.JoinRequest{})
		ingress.Close()
		if !errors.Is(err, ErrNoAnswer) || !strings.Contains(err.Error(), "terminates TLS") || !strings.Contains(err.Error(), "pass TLS through") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
