package holds

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

func TestDecide(t *testing.T) {
	const stored, begun = local.HoldPut, local.HoldBegun
	for name, c := range map[string]struct {
		holdFacts
		want action
	}{
		"needed":                    {holdFacts{state: stored, needed: true}, actionKeep},
		"no longer needed":          {holdFacts{state: stored}, actionRelease},
		"left by a crash":           {holdFacts{private: true, state: begun, tagStatus: tagMissing}, actionRelease},
		"being put":                 {holdFacts{private: true, state: begun, tagStatus: tagMissing, needed: true}, actionKeep},
		"a list of blobs":           {holdFacts{private: true, state: begun, tagStatus: tagSeen, needed: true}, actionKeep},
		"lost":                      {holdFacts{private: true, state: stored, tagStatus: tagMissing, needed: true}, actionPut},
		"a conflict without a hold": {holdFacts{tagStatus: tagMissing, needed: true}, actionPut},
		"beside its image":          {holdFacts{state: stored, needed: true, belongsPrivate: true}, actionMove},
		"private for good":          {holdFacts{private: true, state: stored, needed: true}, actionKeep},
		"unknown and needed":        {holdFacts{private: true, tagStatus: tagSeen, needed: true}, actionAdopt},
		"unknown, at first sight":   {holdFacts{tagStatus: tagSeen}, actionKeep},
		"unknown, at second sight":  {holdFacts{tagStatus: tagSeenAgain}, actionRelease},
		"of another agent":          {holdFacts{tagStatus: tagSeenAgain, othersMayNeed: true}, actionKeep},
		"copied and needed":         {holdFacts{tagStatus: tagSeenAgain, needed: true, belongsPrivate: true}, actionKeep},
		"copied and replaced":       {holdFacts{tagStatus: tagSeenAgain, needed: true, replaced: true}, actionRelease},
	} {
		if got := decide(c.holdFacts); got != c.want {
			t.Errorf("%s: action %d, want %d", name, got, c.want)
		}
	}
}
