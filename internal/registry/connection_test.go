package registry_test

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/transport/redial/redialtest"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestDeadConnection: a connection that gives no more answers is not used again.
func TestDeadConnection(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{Plain: true, Open: true}})
	t.Cleanup(h.Close)
	s := redialtest.New(t, h)
	s.Recovers(t, client(t, registry.Config{URL: s.URL, CAFile: s.CAFile}).Ping)
}
