package problem

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Facts is the input of List: the state of a tree of groups, as one agent sees it. Only headquarters has
// the fields other than Tree.
type Facts struct {
	// Tree contains the groups and their sites. Parents come before their children.
	Tree     *adminv1.TreeResponse
	Rollouts []Rollout
	// Conflicts are the tags that got conflicting pushes, and HeldDeletions are the tags whose deletion waits
	// for approval.
	Conflicts, HeldDeletions []Ref
}

// Ref is a tag that waits for a person's decision.
type Ref struct {
	Name  string     // REPOSITORY:TAG
	Since *time.Time // when the wait began, or nil if that is unknown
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
