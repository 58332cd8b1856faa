package rollout

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// approvers makes anna and paul publishers, and some people approvers.
func (f *fakeFabric) approvers(names ...string) {
	f.t.Helper()
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{
		Bindings: []*catalogv1.AccessBinding{{Role: "publisher", Users: []string{"anna", "paul"}}, {Role: "approver", Users: names}}}}}})
}

// steerAs steers the rollout in a person's name, a second after what happened last.
func (f *fakeFabric) steerAs(person, verb string) {
	f.t.Helper()
	time.Sleep(time.Second)
	if err := f.apply(person, &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{
		SteerRollout: &catalogv1.SteerRollout{Id: "r1", Verb: verb}}}); err != nil {
		f.t.Fatal(err)
	}
}

// TestRollouts_AuthorLosesRight: a rollout pauses when the person who started it or approved it last could not do that
// again. It continues for good when somebody with that right resumes it.
func TestRollouts_AuthorLosesRight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		groups := []string{"hq", "hq/gd", "hq/hn"}
		f := fakes(t, groups...)
		defer func() { f.stop() }()
		f.raise()
		f.approvers("carol", "dave", "erin")
		approved, soak := []*catalogv1.Gate{approval()}, durationpb.New(10*time.Minute)
		f.start(&catalogv1.Wave{Name: "a", Groups: groups[:1], Before: approved},
			&catalogv1.Wave{Name: "b", Groups: groups[1:2], Before: approved, Soak: soak},
			&catalogv1.Wave{Name: "c", Groups: groups[2:]})
		pauses := func(want string) {
			t.Helper()
			if r := f.await(catalog.RolloutPaused, 5*time.Second, groups...); !strings.Contains(r.GetReason(), want) {
				t.Fatalf("%s, want %s", r.GetReason(), want)
			}
		}
		stays := func(phase string) {
			t.Helper()
			f.await(phase, time.Minute, groups...)
			time.Sleep(time.Minute)
			if r := f.catalog().Rollout("r1"); r.GetPhase() != phase {
				t.Fatalf("it is %s, not %s\n%s", r.GetPhase(), phase, rolloutText(r))
			}
		}
		f.steerAs("carol", catalog.SteerApprove)
		stays(catalog.RolloutAwaitingApproval)
		f.approvers("dave", "erin") // carol's approval is spent
		stays(catalog.RolloutAwaitingApproval)
		f.steerAs("dave", catalog.SteerApprove)
		stays(catalog.RolloutSoaking)

		f.approvers("erin", "anna")
		pauses("dave, who approved it, no longer has the role to approve")
		for _, person := range []string{"paul", "anna"} { // no approver, and the one who started it
			f.steerAs(person, catalog.SteerResume)
			pauses("dave, who approved it")
		}
		f.steerAs("erin", catalog.SteerResume)
		stays(catalog.RolloutSoaking)
		f.approvers("erin")
		stays(catalog.RolloutSoaking)

		f.must(&catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: &catalogv1.SetRevocation{
			Revocation: &catalogv1.Revocation{Id: "user/anna"}}}})
		pauses("anna, who started it, was revoked")
		if time.Sleep(20 * time.Minute); f.shownAt("hq/hn") != digestOld {
			t.Error("the last wave got the release")
		}
		f.steerAs("paul", catalog.SteerResume)
		f.await(catalog.RolloutSucceeded, 20*time.Minute, groups...)
	})
}
