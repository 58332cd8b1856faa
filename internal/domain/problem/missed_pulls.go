package problem

import (
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// maxNamedImages limits the number of images that a summary names. The TreeGroup message contains the full
// list.
const maxNamedImages = 3

// addMissedPulls adds a single problem for the images that clients repeatedly fail to pull because the group
// lacks them. The problem is only advice, because any client can cause it.
func (l *list) addMissedPulls(g *group) {
	if len(g.MissedImages) == 0 || len(g.Members) == 0 || IsDown(g) {
		return
	}

	fix := sentence.New("fix-pulls-miss", "pin them, or add them to the group's subscription; with onDemand: true in a Group "+
		"document, the group fetches what subscribe.keep and subscribe.tags leave out")
	if g.OnDemand {
		fix = sentence.New("fix-pulls-miss-on-demand", "the error of the pull says why they are not fetched on demand; "+
			"to deliver them, pin them, or add them to the group's subscription")
	}

	l.add(Problem{
		Cause:   cause.PullsMiss,
		Subject: Subject{Group: g.Group},
		Fix:     fix,
		Summary: sentence.New("pulls-miss", "clients keep failing to pull images that the group lacks: %s",
			sentence.List(g.MissedImages, maxNamedImages)),
		Command: "fanoutctl why " + g.MissedImages[0] + " " + g.Members[0].Site,
	})
}
