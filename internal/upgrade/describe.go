package upgrade

import (
	"strings"

	"github.com/fanout-io/fanout/internal/text/sentence"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// StateName returns the word for a state, such as "taken-back".
func StateName(state treev1.Upgrade_State) string {
	name := strings.TrimPrefix(state.String(), "STATE_")
	return strings.ReplaceAll(strings.ToLower(name), "_", "-")
}

// Explain says where a site stands with its upgrade. report is nil for a site that takes none.
func Explain(report *treev1.Upgrade) *sentence.Sentence {
	if report == nil {
		return sentence.New("upgrade-none", "it takes no upgrades: it has no key in %s, runs in a pod, or is older than 0.8.0", KeysFile)
	}
	if report.GetReason() != nil {
		return report.GetReason()
	}

	version := report.GetVersion()
	switch report.GetState() {
	case treev1.Upgrade_STATE_IDLE:
		return sentence.New("upgrade-idle", "it knows of no upgrade")
	case treev1.Upgrade_STATE_FETCHING:
		return sentence.New("upgrade-fetching", "it is fetching the build")
	case treev1.Upgrade_STATE_STAGED:
		return sentence.New("upgrade-staged", "it has the build, and waits for a rollout to reach its group")
	case treev1.Upgrade_STATE_TRIAL:
		return sentence.New("upgrade-trial", "version %s is in its trial", version)
	case treev1.Upgrade_STATE_RUNNING:
		return sentence.New("upgrade-running", "it runs version %s, and can still go back", version)
	case treev1.Upgrade_STATE_CURRENT:
		return sentence.New("upgrade-current", "it runs version %s for good", version)
	case treev1.Upgrade_STATE_RETURNING:
		return sentence.New("upgrade-returning", "it goes back from version %s when it is its turn", version)
	}
	return sentence.New("upgrade-starting", "its agent is starting")
}

// Describe says why a build was taken back.
func Describe(failure *Failure) *sentence.Sentence {
	var what *sentence.Sentence
	switch failure.Kind {
	case Crashed:
		what = sentence.New("upgrade-crashed", "it crashed")
	case Hung:
		what = sentence.New("upgrade-hung", "it hung")
	case Interrupted:
		what = sentence.New("upgrade-interrupted", "its trial was interrupted again and again")
	case Unverified:
		what = sentence.New("upgrade-unverified", "it could not be verified at its start")
	default:
		what = DescribeCheck(failure.Check)
	}

	what = sentence.Detailed(what, sentence.Quote(failure.Detail))
	return sentence.New("upgrade-taken-back", "version %s was taken back: %s", failure.Version, what)
}

// DescribeCheck says that a version has not passed a check.
func DescribeCheck(check Check) *sentence.Sentence {
	switch check {
	case CheckParent:
		return sentence.New("upgrade-no-parent", "it has not reached its parent")
	case CheckRegistry:
		return sentence.New("upgrade-no-registry", "it has not reached its registry")
	}
	return sentence.New("upgrade-no-group", "it has not taken its part in its group")
}
