package problem

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

func TestStandbyPasswords(t *testing.T) {
	for passwords, isProblem := range map[string]bool{"current": false, "older": true, "": true} {
		hq := &adminv1.TreeGroup{Group: "hq", Members: []*adminv1.TreeMember{
			{Site: "hq-a", State: "synced", Safekeeping: &treev1.Safekeeping{PushPasswords: "current"}},
			{Site: "hq-dr", State: "witness", Safekeeping: &treev1.Safekeeping{PushPasswords: passwords, StandbyHtpasswd: "htpasswd"}},
		}}
		listed := List(Facts{Tree: &adminv1.TreeResponse{AsOf: timestamppb.Now(), Groups: []*adminv1.TreeGroup{hq, {Group: "hq/gd"}}}})
		if slices.ContainsFunc(listed, func(p Problem) bool { return p.Cause == cause.StandbyNotReady }) != isProblem {
			t.Errorf("with the passwords %q: %v", passwords, listed)
		}
	}
}
