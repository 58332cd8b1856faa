package wording

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/callerr/callerrtest"
)

// TestOf: known errors are described by their types, wherever they are in a chain; all other text stays.
func TestOf(t *testing.T) {
	refused := &net.OpError{Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 7400},
		Err: syscall.ECONNREFUSED}
	mine := errors.New("EOFs in dial tcp")
	for _, tt := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{mine, "EOFs in dial tcp"},
		{refused, "10.0.0.1:7400: connection refused"},
		{fmt.Errorf("10.0.0.1:7400: %w", refused), "10.0.0.1:7400: connection refused"},
		{fmt.Errorf("asking %s (%w) for a blob: %w", "a", refused, io.ErrUnexpectedEOF),
			"asking a (10.0.0.1:7400: connection refused) for a blob: the connection was cut"},
		{errors.Join(refused, fmt.Errorf("b: %w", context.DeadlineExceeded)),
			"10.0.0.1:7400: connection refused; b: no answer in time"},
		{&net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{
			Err: "no such host", Name: "hq.example", Server: "10.0.0.53:53"}}, "name hq.example: no such host"},
		{&net.DNSError{Err: "read udp [::1]:49397->[::1]:53: read: connection refused", Name: "hq-a", Server: "[::1]:53"},
			"name hq-a: the DNS server [::1]:53 does not answer"},
		{&net.DNSError{Err: "i/o timeout", Name: "hq-a", Server: "10.0.0.53:53", IsTimeout: true},
			"name hq-a: the DNS server 10.0.0.53:53 does not answer"},
		{&net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}, "the connection was cut"},
		{fmt.Errorf("verifying peer a: %w", x509.HostnameError{
			Certificate: &x509.Certificate{DNSNames: []string{"b"}}, Host: "a"}),
			"verifying peer a: certificate is valid for b, not a"},
		{fmt.Errorf("asking a: %w", status.Error(codes.NotFound, "no such blob")), "asking a: no such blob"},
		{status.FromContextError(context.DeadlineExceeded).Err(), "no answer in time"},
		{status.FromContextError(context.Canceled).Err(), "given up"},
		// Each layer of a call adds the address or the kind of the error again, and some calls are made twice.
		{errors.New("content not found: content not found: blob sha256:1"), "content not found: blob sha256:1"},
		{errors.New("the registry redirects; set its url: invalid; the registry redirects; set its url: invalid"),
			"the registry redirects; set its url: invalid"},
		{errors.New("resolve app:1: http://a/: no; yes; http://a/: no; yes"), "resolve app:1: http://a/: no; yes"},
		{errors.New("a:1: a:1: refused; b:1: b:1: refused"), "a:1: refused; b:1: refused"},
	} {
		if got := Of(tt.err); got != tt.want {
			t.Errorf("%v\n got %q\nwant %q", tt.err, got, tt.want)
		}
	}
}

// TestOf_RealErrors: the errors that net/http and gRPC return for servers that are down or wrong.
func TestOf_RealErrors(t *testing.T) {
	s := callerrtest.Start(t)
	trusting := &tls.Config{RootCAs: s.Roots, MinVersion: tls.VersionTLS13}
	strict := &tls.Config{MinVersion: tls.VersionTLS13}
	for _, tt := range []struct {
		name, addr string
		tls        *tls.Config // nil: none
		http, grpc string      // the texts; empty: no error, or no type by which it is known
	}{
		{"nothing listens", s.Down, nil, "ADDRESS: connection refused",
			"ADDRESS: connection refused"},
		{"it closes at once", s.Closing, nil, "", textConnectionCut}, // net/http may call that an idle connection
		{"it says nothing", s.Silent, nil, textNoAnswer, textNoAnswer},
		{"a web server", s.Web, nil, "", textOtherProtocol},
		{"no TLS there", s.Web, strict, textNoTLS, textNoTLS},
		{"another authority", s.TLS, strict,
			prefixUntrusted + "certificate signed by unknown authority",
			prefixUntrusted + "certificate signed by unknown authority"},
		{"it wants a certificate", s.ClientTLS, trusting, textCertificateRejected, textCertificateRejected},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			limit := time.Minute // an answer may take long on a busy machine
			if tt.addr == s.Silent {
				limit = 100 * time.Millisecond
			}
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()

			url := "http://" + tt.addr + "/v2/"
			if tt.tls != nil {
				url = "https://" + tt.addr + "/v2/"
			}
			client := &http.Client{Transport: &http.Transport{TLSClientConfig: tt.tls.Clone()}}
			defer client.CloseIdleConnections()
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
			if err != nil {
				t.Fatal(err)
			}
			resp, err := client.Do(req)
			if err == nil {
				_ = resp.Body.Close()
			}
			if got, want := Of(err), url+": "+strings.ReplaceAll(tt.http, "ADDRESS", tt.addr); tt.http != "" &&
				got != want {
				t.Errorf("HTTP: %v\n got %q\nwant %q", err, got, want)
			}

			creds := insecure.NewCredentials()
			if tt.tls != nil {
				creds = credentials.NewTLS(tt.tls)
			}
			conn, err := grpc.NewClient("passthrough:///"+tt.addr,
				callerr.Options(func(ctx context.Context, addr string) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, "tcp", addr)
				}, creds)...)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			ctx, cancel = context.WithTimeout(t.Context(), limit)
			defer cancel()
			_, err = grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
			if got, want := Of(err), strings.ReplaceAll(tt.grpc, "ADDRESS", tt.addr); got != want {
				t.Errorf("gRPC: %v\n got %q\nwant %q", err, got, want)
			}
		})
	}
}
