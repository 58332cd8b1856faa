package agent

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestJoin_ThroughAForwardedPort: the configuration gets the addresses that work from the new site.
func TestJoin_ThroughAForwardedPort(t *testing.T) { inWorld(t, testJoinThroughAForwardedPort) }

func testJoinThroughAForwardedPort(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	const public = "gateway.test:17400"
	for _, c := range []struct {
		group, site, leadsTo string
		parents, fallback    []string
	}{
		{"hq/branch", "branch", f.hq.Config.Fabric.Advertise, []string{public}, nil},
		{"hq/gd/sz", "sz-a", f.hq.Config.Fabric.Advertise, []string{gd.Config.Fabric.Advertise}, []string{public}},
	} {
		e := f.token(c.group, c.site, time.Hour)
		e.Addresses = []string{public}
		e.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if addr != public {
				return nil, errors.New("no route to a private address")
			}
			return dialer(t)(ctx, c.leadsTo)
		}
		file, err := e.Enroll(t.Context())
		must(t, err)
		text, err := os.ReadFile(file)
		must(t, err)
		cfg, err := config.Parse(file, text, func(string) (string, bool) { return "", false })
		must(t, err)
		if got := cfg.Fabric; !slices.Equal(got.Parents, c.parents) || !slices.Equal(got.FallbackParents, c.fallback) {
			t.Errorf("%s has the parents %v and %v, want %v and %v", c.site, got.Parents, got.FallbackParents,
				c.parents, c.fallback)
		}
	}
}
