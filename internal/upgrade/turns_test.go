package upgrade

import (
	"testing"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

const (
	fetching  = treev1.Upgrade_STATE_FETCHING
	waiting   = treev1.Upgrade_STATE_WAITING
	inTrial   = treev1.Upgrade_STATE_TRIAL
	running   = treev1.Upgrade_STATE_RUNNING
	returning = treev1.Upgrade_STATE_RETURNING
	takenBack = treev1.Upgrade_STATE_TAKEN_BACK
	keyless   = treev1.Upgrade_STATE_OFF
	starting  = treev1.Upgrade_STATE_UNSPECIFIED
	// away stands for a member that is not connected.
	away = treev1.Upgrade_State(-1)
)

// membersIn returns the reports of the members a, b and c.
func membersIn(states ...treev1.Upgrade_State) (members []*treev1.SiteHealth) {
	for i, state := range states {
		var member *treev1.SiteHealth
		if state != away {
			member = &treev1.SiteHealth{Site: string(rune('a' + i)), Upgrade: &treev1.Upgrade{State: state, Digest: "d", Revision: 7}}
		}
		members = append(members, member)
	}
	return members
}

func TestTurns(t *testing.T) {
	behind := membersIn(waiting, running, treev1.Upgrade_STATE_STAGED)
	behind[2].Upgrade.Revision = 6
	embeddedDown := membersIn(waiting, waiting, running)
	embeddedDown[2].RegistryType = "embedded"
	harborDown := membersIn(waiting, waiting, running)
	harborDown[2].RegistryType = "harbor"
	followerRepeats := membersIn(waiting, waiting, waiting)
	followerRepeats[2].Upgrade.Repeats = true
	leaderRepeats := membersIn(waiting, waiting, waiting)
	leaderRepeats[0].Upgrade.Repeats = true
	inPod := membersIn(waiting, waiting, waiting)
	inPod[2].Upgrade = nil

	for _, tt := range []struct {
		name    string
		members []*treev1.SiteHealth
		want    string
	}{
		{"a follower goes first", membersIn(waiting, waiting, waiting), "b"},
		{"the leader goes last", membersIn(waiting, running, running), "a"},
		{"the leader waits for a member that fetches", membersIn(waiting, running, fetching), ""},
		{"the leader waits for a member without the record", behind, ""},
		{"a member is in its trial", membersIn(waiting, inTrial, waiting), ""},
		{"a member is away", membersIn(waiting, waiting, away), ""},
		{"a member is starting", membersIn(waiting, waiting, starting), ""},
		{"a member has no key", membersIn(waiting, waiting, keyless), ""},
		{"a member runs in a pod", inPod, ""},
		{"a member without a key does not stop a rollback", membersIn(returning, returning, keyless), "b"},
		{"a failed build does not spread", membersIn(waiting, takenBack, waiting), ""},
		{"a build in doubt does not spread", followerRepeats, "c"},
		{"a leader repeats its trial first", leaderRepeats, "a"},
		{"an embedded registry is down", embeddedDown, ""},
		{"a Harbor is down", harborDown, "b"},
		{"a failure does not stop a rollback", membersIn(returning, takenBack, returning), "c"},
		{"the only member", membersIn(waiting), "a"},
	} {
		var turns Turns
		began := time.Now()
		if got := turns.Update(began, tt.members, "a"); got != "" {
			t.Errorf("%s: a new leader gives %s the turn at once", tt.name, got)
		}
		if got := turns.Update(began.Add(turnPause), tt.members, "a"); got != tt.want {
			t.Errorf("%s: the turn is at %q, want %q", tt.name, got, tt.want)
		}
	}
}

// TestTurns_Handover: a member that has the turn may be stopping already, so nobody else gets it at once.
func TestTurns_Handover(t *testing.T) {
	var turns Turns
	now := time.Now()
	update := func(after time.Duration, want string, states ...treev1.Upgrade_State) {
		t.Helper()
		now = now.Add(after)
		if got := turns.Update(now, membersIn(states...), "a"); got != want {
			t.Fatalf("with %v, the turn is at %q, want %q", states, got, want)
		}
	}

	update(0, "", waiting, fetching, waiting)
	update(turnPause, "c", waiting, fetching, waiting)
	update(time.Second, "c", waiting, waiting, waiting)
	update(time.Second, "", waiting, away, waiting)
	update(time.Second, "", waiting, waiting, waiting)
	update(turnPause, "b", waiting, waiting, waiting)
}
