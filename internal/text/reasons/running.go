package reasons

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// GroupUnreachable returns the reason for a group that could not be asked which images run there.
func GroupUnreachable() *sentence.Sentence {
	return sentence.New("running-unreachable", "the group is unreachable")
}

// GroupLate returns the reason for a group that was asked, but did not answer in time.
func GroupLate() *sentence.Sentence {
	return sentence.New("running-late", "the group did not answer in time")
}

// TooManyQuestions returns the reason for a reachable group that was not asked because of a rate limit.
func TooManyQuestions() *sentence.Sentence {
	return sentence.New("running-limited", "too many groups were asked just now; try again in a few seconds")
}

// NotAsked converts the text of GroupUnreachable, GroupLate or TooManyQuestions back to its sentence. It
// returns any other text as a quote, which is not translated.
func NotAsked(text string) *sentence.Sentence {
	return sentence.Of(text, GroupUnreachable(), GroupLate(), TooManyQuestions())
}

// These sentences explain why the health of a group is unknown, or why its release counts as not deployed.
var (
	NoReporter    = sentence.New("running-no-reporter", "the group has no reporter")
	NotAnswered   = sentence.New("running-not-answered", "the group has not answered yet")
	NoDigest      = sentence.New("running-no-digest", "no cluster reports a digest that this release changes")
	TooManyImages = sentence.New("running-too-many", "newer rollouts ask the group about too many images")
)

// Running describes how an image runs, such as "failing in cluster east, 0 of 2 ready: CrashLoopBackOff".
func Running(r *catalogv1.Running) *sentence.Sentence {
	// The sentence begins with the state, and each step below extends it.
	s := runningState(r.GetState())
	if r.GetCluster() != "" && r.GetState() != running.Healthy {
		s = sentence.New("running-in", "%s in cluster %s", s, r.GetCluster())
	}
	// Repository is set only if the cluster runs another image of it in place of the release.
	if r.GetRepository() != "" {
		s = sentence.New("running-other", "%s, which runs another image of %s", s, r.GetRepository())
	}
	if r.GetTotal() > 0 {
		s = sentence.New("running-ready", "%s, %s of %s ready", s, r.GetReady(), r.GetTotal())
	}
	if r.GetReason() != "" {
		s = sentence.Colon(s, RunningReason(r.GetReason()))
	}
	return s
}

// runningState describes the state of a running image.
func runningState(state string) *sentence.Sentence {
	switch state {
	case running.NotDeployed:
		return sentence.New("running-not-deployed", "not deployed")
	case running.Unused:
		return sentence.New("running-unused", "the group does not run this product")
	case running.Unknown:
		return sentence.New("running-unknown", "health unknown")
	}
	return sentence.State(state)
}

// RunningReason converts the reason in a catalogv1.Running to a sentence. A reason that fanout has written
// gets its ID, so that it can be translated. A reason that comes from a cluster is never translated.
func RunningReason(text string) *sentence.Sentence {
	ownReasons := []*sentence.Sentence{
		sentence.New("running-silent", "its reporter is silent"),
		sentence.New("running-stale", "it has not reported since the release"),
		NoReporter, NotAnswered, NoDigest, TooManyImages, GroupUnreachable(),
	}
	for _, reason := range ownReasons {
		if reason.GetText() == text {
			return reason
		}
	}

	// The reason comes from a cluster. Protobuf can send only valid UTF-8, so Value replaces all other bytes. Of
	// then makes a quote, because the texts differ.
	return sentence.Of(text, sentence.Value(text))
}
