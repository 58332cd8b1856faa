package problem

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Facts are what an agent knows about a tree. Only headquarters knows more than Tree.
type Facts struct {
	Tree                     *adminv1.TreeResponse
	Rollouts                 []Rollout
	Conflicts, HeldDeletions []Ref
}

// Ref is a tag that waits for a decision.
type Ref struct {
	Name  string
	Since *time.Time
}

// These are short names for the messages of the admin API that describe a group and a site.
type (
	group = adminv1.TreeGroup
	site  = adminv1.TreeMember
)

// timeOrNil converts a timestamp. It returns nil if the timestamp is absent or invalid.
func timeOrNil(t *timestamppb.Timestamp) *time.Time {
	if !t.IsValid() {
		return nil
	}
	return new(t.AsTime())
}
