package route

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// Call says what a call needs of the root.
type Call struct {
	// syncsFirst: the root first makes sure that it still leads, and that its catalog has everything that was
	// acknowledged.
	syncsFirst bool
	// forwardsOnce: a call that another member forwarded is not forwarded again. If the root has changed meanwhile, the caller
	// gets codes.Unavailable.
	forwardsOnce bool
	// waitsForLeader: while the group has no root, the call waits for one.
	waitsForLeader bool
	// waitsForElection: the call waits for an election. It is not repeated once a root has it.
	waitsForElection bool
	// isRetryable: the call changes nothing, so it is repeated if the root has changed, or if the connection breaks before
	// the first answer. That needs no fault: a connection ends with the certificate that it was made with.
	isRetryable bool
	// refreshInterval: a watch also sends its status after this time, since sites do not report every change.
	refreshInterval time.Duration
}

// The kinds of calls.
var (
	Ask           = Call{forwardsOnce: true}
	Explain       = Call{forwardsOnce: true, isRetryable: true}
	ReadCatalog   = Call{syncsFirst: true, isRetryable: true}
	ChangeCatalog = Call{syncsFirst: true, forwardsOnce: true, waitsForElection: true}
	ChangeMembers = Call{forwardsOnce: true, waitsForLeader: true}
	ReadSites     = Call{syncsFirst: true, isRetryable: true, refreshInterval: RefreshInterval}
	ReadStatus    = Call{isRetryable: true}
)

// awaitRetry reports whether a call that has failed without an answer is repeated. If so, it pauses first.
func (c Call) awaitRetry(ctx context.Context, began time.Time, sentToLeader bool, err error) bool {
	// The member that forwarded a call looks for the next root itself.
	if status.Code(err) != codes.Unavailable || peers.Forwarded(ctx) {
		return false
	}
	awaitsElection := c.waitsForElection && IsNoLeader(err)
	isLostQuery := c.isRetryable && sentToLeader
	isSafe := awaitsElection || isLostQuery
	if c.waitsForLeader || isSafe && time.Since(began) < electionTimeout {
		return wait.Sleep(ctx, WatchInterval)
	}
	return false
}
