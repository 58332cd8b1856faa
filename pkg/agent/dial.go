package agent

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	enroll "github.com/fanout-io/fanout/pkg/join"
)

// Dial returns the dialer with which agents connect to each other. It connects directly, or else through the
// proxy that the environment variables specify. Only the dialer of the pool is used, so the pool needs no
// identity and no group.
func Dial() enroll.Dialer { return peers.NewPeers(nil, nil, "", nil, nil).Dial }
