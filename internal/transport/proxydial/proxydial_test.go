package proxydial

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// network is a fake network. Each address has a function that accepts connections.
type network struct {
	answers map[string]func(ctx context.Context, server net.Conn) error
	dialled []string
}

func (n *network) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	n.dialled = append(n.dialled, addr)
	client, server := net.Pipe()
	if answer := n.answers[addr]; answer == nil {
		return nil, &net.DNSError{Err: "no such host", Name: addr, IsNotFound: true}
	} else if err := answer(ctx, server); err != nil {
		return nil, err
	}
	return client, nil
}

// greets acts like an agent.
func greets(_ context.Context, server net.Conn) error {
	go func() { _, _ = server.Write([]byte("hello")); server.Close() }()
	return nil
}

// drops acts like a firewall that drops packets.
func drops(ctx context.Context, _ net.Conn) error { <-ctx.Done(); return ctx.Err() }

// cuts acts like a firewall that closes connections.
func cuts(_ context.Context, server net.Conn) error { return server.Close() }

// connects acts like an HTTP proxy in front of an agent.
func connects(t *testing.T, status int) func(context.Context, net.Conn) error {
	return func(_ context.Context, server net.Conn) error {
		go func() {
			defer server.Close()
			r, err := http.ReadRequest(bufio.NewReader(server))
			if err != nil || r.Method != http.MethodConnect || r.Host != "parent:7400" || r.Header.Get("Proxy-Authorization") == "" {
				t.Errorf("request %v, error %v", r, err)
				return
			}
			_ = (&http.Response{StatusCode: status, ProtoMajor: 1, ProtoMinor: 1}).Write(server)
			if status == http.StatusOK {
				_, _ = server.Write([]byte("hello"))
			}
		}()
		return nil
	}
}

// TestDialer: an agent connects directly if it can, whatever proxy the environment names. Otherwise it uses
// the proxy.
func TestDialer(t *testing.T) {
	const direct, proxy = "parent:7400", "proxy:3128"
	for _, tt := range []struct {
		name       string
		none       bool // the environment names no proxy
		way        func(context.Context, net.Conn) error
		status     int      // of the proxy
		want, then []string // addresses of the first attempt, and of the next one
		fails      string
	}{
		{name: "no proxy", none: true, way: greets, want: []string{direct}, then: []string{direct}},
		{name: "direct", way: greets, status: 403, want: []string{direct}, then: []string{direct}},
		{name: "only the proxy knows the name", status: 200, want: []string{direct, proxy}, then: []string{proxy}},
		{name: "only the proxy has a way", way: drops, status: 200, want: []string{direct, proxy}, then: []string{proxy}},
		{name: "the direct way is cut", way: cuts, status: 200, want: []string{direct}, then: []string{proxy}},
		{name: "no way", status: 403, want: []string{direct, proxy}, then: []string{direct, proxy}, fails: "no such host; nor through the proxy http://proxy:3128 of the environment: it refuses with 403 Forbidden"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &network{answers: map[string]func(context.Context, net.Conn) error{direct: tt.way, proxy: connects(t, tt.status)}}
				d := New(nil, n.dial)
				d.proxy = func(r *http.Request) (*url.URL, error) {
					if tt.none {
						return nil, nil
					}
					return url.Parse("http://me:secret@" + proxy)
				}
				connect := func() (string, error) {
					n.dialled = nil
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					defer cancel()
					conn, err := d.Connect(ctx, direct)
					if err != nil {
						return "", err
					}
					defer conn.Close()
					b := make([]byte, 5)
					k, _ := conn.Read(b)
					return string(b[:k]), nil
				}
				for i, want := range [][]string{tt.want, tt.then} {
					got, err := connect()
					if !slices.Equal(n.dialled, want) {
						t.Errorf("dialled %v, want %v", n.dialled, want)
					}
					switch hears := tt.name != "the direct way is cut" || i > 0; {
					case tt.fails != "":
						if err == nil || !strings.Contains(err.Error(), tt.fails) || strings.Contains(err.Error(), "secret") {
							t.Errorf("error %v", err)
						}
					case err != nil || hears != (got == "hello"):
						t.Errorf("got %q, %v", got, err)
					}
				}
				if got := d.LastRoute(direct).Proxy; (got == "http://"+proxy) != slices.Equal(tt.then, []string{proxy}) {
					t.Errorf("the last route is through %q", got)
				}
				time.Sleep(preferProxyFor)
				n.answers[direct] = greets // the firewall has been opened
				if got, err := connect(); got != "hello" || !slices.Equal(n.dialled, []string{direct}) {
					t.Errorf("later: %q, %v, dialled %v", got, err, n.dialled)
				}
			})
		})
	}
}

// TestDialer_HangingProxy: if a proxy accepts connections but does not respond, the caller's deadline ends
// the attempt.
func TestDialer_HangingProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{answers: map[string]func(context.Context, net.Conn) error{"proxy:80": func(context.Context, net.Conn) error { return nil }}}
		d := New(nil, n.dial)
		d.proxy = func(*http.Request) (*url.URL, error) { return url.Parse("http://proxy") }
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if conn, err := d.Connect(ctx, "parent:7400"); err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			t.Errorf("got %v, %v", conn, err)
		}
	})
}
