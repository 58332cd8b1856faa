package agent

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// replaceHeadquarters lets a standby take over from a headquarters of one member, which stays stopped.
func replaceHeadquarters(t *testing.T) (former, successor, gd *site) {
	voters, successor, gd, sz := startWithStandby(t, 1)
	former = voters[0]
	pushAndWait(former, "app/web:1", sz)
	time.Sleep(time.Minute)

	former.kill()
	becomeHeadquarters(successor)
	pushAndWait(successor, "app/web:2", sz)
	return former, successor, gd
}

// TestPredecessor_Revoked: either the successor or a province is enough to tell a revoked headquarters that it was
// replaced. Both still refuse its calls.
func TestPredecessor_Revoked(t *testing.T) {
	for _, teller := range []string{"successor", "province"} {
		subtestInWorld(t, teller, func(t *testing.T) { testPredecessorRevoked(t, teller) })
	}
}

func testPredecessorRevoked(t *testing.T, teller string) {
	former, successor, gd := replaceHeadquarters(t)
	_, err := successor.admin.Revoke(t.Context(), &adminv1.RevokeRequest{Group: "hq", Site: "hq0"})
	must(t, err)
	time.Sleep(time.Minute)

	cutLink := former.linkTo(gd)
	if teller == "province" {
		cutLink = former.linkTo(successor)
	}
	cutLink.Cut()
	former.start()
	time.Sleep(90 * time.Second)
	if state := former.agent.Node.Catalog().Recovery(); !recovery.IsReplaced(state) || state.GetSuccessor() == "" {
		t.Fatalf("the old headquarters has the state %v", state)
	}

	cutLink.Heal()
	time.Sleep(time.Minute)
	successor.requireProblem(cause.SecondHeadquarters, view.SeverityDecision, former.agent.Config.Fabric.Advertise)

	for _, s := range []*site{successor, gd} {
		conn := dialGRPC(t, s.agent.Config.Fabric.Advertise, former.agent.Identity.ClientTLS(nil))
		_, err := adminv1.NewAdminServiceClient(conn).Version(t.Context(), &adminv1.VersionRequest{})
		if status.Code(err) != codes.Unavailable {
			t.Errorf("a call with the revoked certificate returns %v", err)
		}

		// The other connections to the revoked member still fail.
		pooled, err := s.agent.Peers.Conn(t.Context(), former.agent.Config.Fabric.Advertise)
		must(t, err)
		if _, err := treev1.NewTreeServiceClient(pooled).Identify(t.Context(), &treev1.IdentifyRequest{}); err == nil {
			t.Error("an ordinary connection accepts the revoked server")
		}
	}
}

// TestPredecessor_IsUnavailable: a replaced agent sends clients on to another address, and its successor names it
// for as long as it runs.
func TestPredecessor_IsUnavailable(t *testing.T) { inWorld(t, testPredecessorIsUnavailable) }

func testPredecessorIsUnavailable(t *testing.T) {
	former, successor, _ := replaceHeadquarters(t)
	former.start()
	former.waitForProblem(cause.Replaced)

	version, err := former.admin.Version(t.Context(), &adminv1.VersionRequest{Members: true, Confirm: true})
	must(t, err)
	if err := checkContains(version.GetUnavailable(), "replaced", successor.agent.Config.Fabric.Advertise); err != nil {
		t.Error(err)
	}

	time.Sleep(time.Minute)
	successor.requireProblem(cause.SecondHeadquarters, view.SeverityDecision, former.agent.Config.Fabric.Advertise)

	former.kill()
	time.Sleep(time.Minute)
	isAboutFormer := func(p view.Problem) bool { return p.Cause == cause.SecondHeadquarters }
	if problems := successor.agent.listedProblems(); slices.ContainsFunc(problems, isAboutFormer) {
		t.Errorf("the successor still reports the stopped headquarters: %+v", problems)
	}
}

// TestPredecessor_BelievesOnlyItsStandby: a drill has the certificate of an ordinary member. Its proof must not stop
// the real headquarters, even while no group is attached to that.
func TestPredecessor_BelievesOnlyItsStandby(t *testing.T) {
	inWorld(t, testPredecessorBelievesOnlyItsStandby)
}

func testPredecessorBelievesOnlyItsStandby(t *testing.T) {
	former, successor, gd := replaceHeadquarters(t)
	former.linkTo(gd).Cut()
	former.linkTo(successor).Cut()
	former.start()

	identify := func(from, to *site, req *treev1.IdentifyRequest) *treev1.IdentifyResponse {
		conn := dialGRPC(t, to.agent.Config.Fabric.Advertise, from.agent.Identity.ClientTLS(nil))
		answer, err := treev1.NewTreeServiceClient(conn).Identify(t.Context(), req)
		must(t, err)
		return answer
	}
	proof := identify(successor, successor, &treev1.IdentifyRequest{}).GetSuccessor()

	// The groups of a new leader may be about to attach.
	for !former.agent.Node.IsRoot() {
		time.Sleep(10 * time.Millisecond)
	}
	identify(successor, former, &treev1.IdentifyRequest{Successor: proof})
	if recovery.IsReplaced(former.agent.Node.Catalog().Recovery()) {
		t.Fatal("headquarters gives up right after its election")
	}
	time.Sleep(time.Minute)

	for _, caller := range []*site{former, gd, successor} {
		identify(caller, former, &treev1.IdentifyRequest{Successor: proof})
		isReplaced := recovery.IsReplaced(former.agent.Node.Catalog().Recovery())
		if isReplaced != (caller == successor) {
			t.Fatalf("after the call of %s, replaced is %v", caller.agent.Config.Site, isReplaced)
		}
	}
}
