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
	// current: the root first makes sure that it still leads, and that its catalog has everything that was
	// acknowledged.
	current bool
	// once: a call that another member forwarded is not forwarded again. If the root has changed meanwhile, the caller
	// gets codes.Unavailable.
	once bool
	// wait: while the group has no root, the call waits for one.
	wait bool
	// elects: the call waits for an election. It is not repeated once a root has it.
	elects bool
	// repeats: the call changes nothing, so it is repeated if the root has changed, or if the connection breaks before
	// the first answer. That needs no fault: a connection ends with the certificate that it was made with.
	repeats bool
	// refresh: a watch also sends its status after this time, since sites do not report every change.
	refresh time.Duration
}

// The kinds of calls.
var (
	Ask           = Call{once: true}
	Explain       = Call{once: true, repeats: true}
	ReadCatalog   = Call{current: true, repeats: true}
	ChangeCatalog = Call{current: true, once: true, elects: true}
	ChangeMembers = Call{once: true, wait: true}
	ReadSites     = Call{current: true, repeats: true, refresh: RefreshInterval}
	ReadStatus    = Call{repeats: true}
)

// again reports whether a call that has failed without an answer is repeated. If so, it pauses first.
func (how Call) again(ctx context.Context, began time.Time, sentToLeader bool, err error) bool {
	// The member that forwarded a call looks for the next root itself.
	if status.Code(err) != codes.Unavailable || peers.Forwarded(ctx) {
		return false
	}
	awaitsElection := how.elects && WithoutLeader(err)
	isLostQuery := how.repeats && sentToLeader
	isSafe := awaitsElection || isLostQuery
	if how.wait || isSafe && time.Since(began) < electionTimeout {
		return wait.Sleep(ctx, WatchInterval)
	}
	return false
}
