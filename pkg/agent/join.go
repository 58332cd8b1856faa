package agent

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	enroll "github.com/fanout-io/fanout/pkg/join"
)

// Dial returns how agents connect to others: directly, or else through the proxy of the environment.
func Dial() enroll.Dialer { return peers.NewPeers(nil, nil, "", nil, nil).Dial }
