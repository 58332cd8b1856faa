package client_test

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/testing/ports"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestClient_Proxy: if the direct connection fails, the first call already gets through the proxy.
func TestClient_Proxy(t *testing.T) {
	ca := t.TempDir()
	must(t, identity.InitCA(ca, "example.com"))
	source := func(id identity.ID) *identity.Source {
		dir := t.TempDir()
		must(t, identity.Issue(ca, id, identity.IssueOptions{OutDir: dir}))
		src, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile),
			Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
		must(t, err)
		return src
	}
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		t.Cleanup(func() { l.Close() })
		return l
	}
	agent, cutting, closed := listen(), listen(), ports.Closed(t)
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(source(identity.ID{Group: "hq", Site: "hq-a"}).ServerTLS())))
	go func() { _ = server.Serve(agent) }()
	defer server.Stop()
	go func() {
		for conn, err := cutting.Accept(); err == nil; conn, err = cutting.Accept() {
			conn.Close()
		}
	}()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Proxy-Authorization") == "" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		to, dialed := net.Dial("tcp", agent.Addr().String())
		from, _, hijacked := http.NewResponseController(w).Hijack()
		if err := errors.Join(dialed, hijacked); err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(from, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(to, from); to.Close() }()
		_, _ = io.Copy(from, to)
		from.Close()
	}))
	defer proxy.Close()

	call := func(direct string, account *url.Userinfo, user *identity.Source) (raw, explained error) {
		c, err := client.New(client.Config{Servers: client.Addresses{{HostPort: direct}}, Identity: user,
			Proxy: http.ProxyURL(&url.URL{Scheme: "http", User: account, Host: proxy.Listener.Addr().String()})})
		must(t, err)
		defer c.Close()
		_, err = c.Version(t.Context(), &adminv1.VersionRequest{})
		return err, c.Explain(err)
	}
	alice, account := source(identity.ID{User: "alice"}), url.UserPassword("me", "secret")
	for name, direct := range map[string]string{"refused": closed, "cut": cutting.Addr().String()} {
		if err, _ := call(direct, account, alice); status.Code(err) != codes.Unimplemented { // the agent has answered
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := call(closed, nil, alice); !strings.Contains(err.Error(), "407") {
		t.Errorf("without a password: %v", err)
	}
	if _, err := call(closed, account, nil); !strings.HasSuffix(err.Error(), "connection refused") {
		t.Errorf("without TLS: %v", err)
	}
}
