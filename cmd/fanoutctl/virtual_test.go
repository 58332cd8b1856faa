package main

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// runInVirtualTime runs a command against a fake agent in memory. So the answers arrive before a short --timeout ends,
// however busy the machine is.
func runInVirtualTime(t *testing.T, agent adminv1.AdminServiceServer, args ...string) (r result) {
	t.Helper()
	vars := map[string]string{"HOME": t.TempDir()}
	synctest.Test(t, func(t *testing.T) {
		w := world.New(t, 1)
		server, user := w.Host("agent", ""), w.Host("user", "").Env()
		w.Link("user", "agent").Shape(0, time.Millisecond)
		l, err := server.Env().Listen("tcp", server.Addr(7400))
		if err != nil {
			t.Fatal(err)
		}
		serve(t, agent, l, nil)

		out, errs := newLocked(), newLocked()
		a := newApp(strings.NewReader(""), out, errs, func(key string) string { return vars[key] })
		a.dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return user.Dial(ctx, "tcp", server.Addr(7400))
		}
		code := a.run(t.Context(), append([]string{"--server", "unix:/agent"}, args...))
		r = result{code, out.String(), errs.String()}
	})
	return r
}
