package route

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// Call describes how a kind of call is routed to the leader: what it requires of the leader, how long it
// waits, and when it is retried.
type Call struct {
	// syncsFirst makes the leader confirm first that it still leads, and that its catalog has every
	// acknowledged change.
	syncsFirst bool
	// forwardsOnce prevents a call that another member has forwarded from being forwarded again. If the leader
	// has changed meanwhile, the caller gets codes.Unavailable.
	forwardsOnce bool
	// waitsForLeader makes the call wait and retry while the leader is unavailable, for up to leaderTimeout.
	waitsForLeader bool
	// waitsForElection makes the call wait for an election, for up to electionTimeout. The call is not retried
	// once it was sent to a leader.
	waitsForElection bool
	// isRetryable marks a call that changes nothing. Such a call is retried if the leader has changed, or if
	// the connection breaks before the first answer. Connections break in normal operation, too: each one ends
	// when its certificate expires.
	isRetryable bool
	// refreshInterval is the time after which a watch sends its status again without a known change, because
	// sites do not report every change. If it is 0, the watch only reacts to changes. A watch is a call that
	// keeps sending a status until the client ends it.
	refreshInterval time.Duration
}

// The kinds of calls.
var (
	// Ask is for calls that are sent to the leader once, without a retry.
	Ask = Call{forwardsOnce: true}
	// Explain is for calls that are safe to retry, and do not need a current catalog.
	Explain = Call{forwardsOnce: true, isRetryable: true}
	// ReadCatalog is for queries that must see every acknowledged change of the catalog.
	ReadCatalog = Call{syncsFirst: true, isRetryable: true}
	// ChangeCatalog is for calls that change the catalog.
	ChangeCatalog = Call{syncsFirst: true, forwardsOnce: true, waitsForElection: true}
	// ChangeMembers is for calls that change the members or the leader of a group, or forget a group.
	ChangeMembers = Call{forwardsOnce: true, waitsForLeader: true}
	// ReadSites is ReadCatalog for a watch that queries the sites directly.
	ReadSites = Call{syncsFirst: true, isRetryable: true, refreshInterval: RefreshInterval}
	// ReadStatus is for queries and watches of a status, which do not need a current catalog.
	ReadStatus = Call{isRetryable: true}
)

// awaitRetry decides whether to retry a call that ended with err and without an answer. If so, it pauses before it
// returns. began is the time of the first attempt. sentToLeader is true if the last attempt was forwarded to
// another member.
//
// Only codes.Unavailable leads to a retry, and only in these cases:
//
//   - The call waits for a leader. It is retried until ctx ends.
//   - The call waits for an election, and no leader was found. It is retried for up to electionTimeout.
//   - The call is retryable, and was sent to the leader. It is also retried for up to electionTimeout.
func (c Call) awaitRetry(ctx context.Context, began time.Time, sentToLeader bool, err error) (shouldRetry bool) {
	// A forwarded call is not retried here, because the member that forwarded it looks for the next leader
	// itself.
	if status.Code(err) != codes.Unavailable || peers.Forwarded(ctx) {
		return false
	}

	awaitsElection := c.waitsForElection && IsNoLeader(err)
	// A query that failed on its way to the leader can be sent again.
	isLostQuery := c.isRetryable && sentToLeader
	isSafe := awaitsElection || isLostQuery
	canStillRetry := isSafe && time.Since(began) < electionTimeout
	if c.waitsForLeader || canStillRetry {
		return wait.Sleep(ctx, WatchInterval)
	}
	return false
}
