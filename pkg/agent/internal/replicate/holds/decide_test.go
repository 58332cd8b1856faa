package holds

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

func TestDecide(t *testing.T) {
	const stored, begun = local.HoldPut, local.HoldBegun
	for name, c := range map[string]struct {
		facts
		want action
	}{
		"needed":                    {facts{state: stored, needed: true}, keep},
		"no longer needed":          {facts{state: stored}, release},
		"left by a crash":           {facts{private: true, state: begun, sighting: missing}, release},
		"being put":                 {facts{private: true, state: begun, sighting: missing, needed: true}, keep},
		"a list of blobs":           {facts{private: true, state: begun, sighting: seen, needed: true}, keep},
		"lost":                      {facts{private: true, state: stored, sighting: missing, needed: true}, put},
		"a conflict without a hold": {facts{sighting: missing, needed: true}, put},
		"beside its image":          {facts{state: stored, needed: true, belongsPrivate: true}, move},
		"private for good":          {facts{private: true, state: stored, needed: true}, keep},
		"unknown and needed":        {facts{private: true, sighting: seen, needed: true}, adopt},
		"unknown, at first sight":   {facts{sighting: seen}, keep},
		"unknown, at second sight":  {facts{sighting: seenAgain}, release},
		"of another agent":          {facts{sighting: seenAgain, claimed: true}, keep},
		"copied and needed":         {facts{sighting: seenAgain, needed: true, belongsPrivate: true}, keep},
		"copied and replaced":       {facts{sighting: seenAgain, needed: true, replaced: true}, release},
	} {
		if got := decide(c.facts); got != c.want {
			t.Errorf("%s: action %d, want %d", name, got, c.want)
		}
	}
}
