package sim

import (
	"fmt"
	"slices"

	"github.com/fanout-io/fanout/internal/testing/sim/marks"
)

// verb is one of the actions that pick an existing image.
type verb string

const (
	verbPush      verb = "push"
	verbPromote   verb = "promote"
	verbRollBack  verb = "roll back"
	verbPin       verb = "pin"
	verbPurge     verb = "purge"
	verbExpire    verb = "expire"
	verbFreeze    verb = "freeze"
	verbRun       verb = "run"
	verbSubscribe verb = "subscribe"
)

var verbs = []verb{verbPush, verbPromote, verbRollBack, verbPin, verbPurge, verbExpire, verbFreeze, verbRun, verbSubscribe}

func pairName(a, b verb) string { return fmt.Sprintf("%s + %s", min(a, b), max(a, b)) }

// situation is something that a large batch must reach, besides all actions and their pairs.
type situation string

const (
	securedTree           situation = "the tree is secured"
	harborAtHeadquarters  situation = "headquarters has Harbor"
	ordersOverlap         situation = "two orders overlap on one tag"
	pushDuringRollout     situation = "a tag is pushed during its rollout"
	rolloutSuperseded     situation = "a rollout is superseded"
	badReleaseStopped     situation = "a bad release is rolled back at its canary"
	recordExpired         situation = "a record expires"
	purgeCompleted        situation = "a purge reaches all sites"
	purgedImagePushed     situation = "a purged image is pushed again"
	frozenTagRefilled     situation = "a frozen site gets a lost tag back"
	frozenBehindRefilled  situation = "a frozen site that was behind gets a signed image back"
	frozenDataLost        situation = "a frozen agent loses its data"
	faultListed           situation = "a lasting fault is among the problems"
	severalMasters        situation = "headquarters has several masters"
	fullMasterWithdrawn   situation = "a master with a full disk gets no clients"
	pushedAtLaggingMaster situation = "a client pushes to a master that lacks the tag's last image"
	drillFinished         situation = "a drill finishes beside production"
	mistakenTakeover      situation = "a standby takes over by mistake"
	standbyTookOver       situation = "a standby takes over, and the old headquarters returns"
	lostDuringRollout     situation = "headquarters is lost during a rollout"
	lostDuringFault       situation = "headquarters is lost during another fault"
	lostWithProvinceAway  situation = "headquarters is lost while a province is away"
	tagDecided            situation = "the admin decides a tag"
	imageLost             situation = "an image is lost with headquarters"
	imagePulled           situation = "a client pulls a kept image"
	pulledOnDemand        situation = "a client pulls on demand"
	pullForbidden         situation = "a client's login is not enough"
	pullNotEntitled       situation = "a client asks in vain for an image that is staged or withdrawn"
	pullExplained         situation = "a pull fails with a reason"

	verifierAtHeadquarters situation = "headquarters has a verifier"
	verifierHangs          situation = "the verifier hangs"
	verifierRefuses        situation = "the verifier refuses an image"
	admittedLater          situation = "the verifier admits an image that it would have refused at first"
	commandLacksVerdict    situation = "a command is refused, since its image lacks a verdict"
)

var situations = []situation{
	securedTree, harborAtHeadquarters, ordersOverlap, pushDuringRollout, rolloutSuperseded, badReleaseStopped, recordExpired,
	purgeCompleted, purgedImagePushed, frozenTagRefilled, frozenBehindRefilled, frozenDataLost, faultListed,
	severalMasters, fullMasterWithdrawn, pushedAtLaggingMaster,
	drillFinished, mistakenTakeover, standbyTookOver, lostDuringRollout, lostDuringFault, lostWithProvinceAway, tagDecided, imageLost,
	imagePulled, pulledOnDemand, pullForbidden, pullNotEntitled, pullExplained,
	verifierAtHeadquarters, verifierHangs, verifierRefuses, admittedLater, commandLacksVerdict,
}

// allMarks returns each mark that exists, at zero.
func allMarks() marks.Counts {
	c := marks.Counts{}
	for _, name := range situations {
		c.Add(marks.Situation, string(name), 0)
	}
	for _, row := range slices.Concat(actions, masterFaults, verifierWorkloads) {
		c.Add(marks.Action, row.name, 0)
	}
	for i, a := range verbs {
		for _, b := range verbs[i:] {
			c.Add(marks.Pair, pairName(a, b), 0)
		}
	}
	for _, e := range excuses {
		c.Add(marks.Excuse, string(e), 0)
	}
	return c
}

// mark counts that the run has reached something. It may be called anywhere.
func (s *sim) mark(kind marks.Kind, name string) {
	s.logMu.Lock()
	defer s.logMu.Unlock()
	s.marks.Add(kind, name, 1)
}

func (s *sim) reach(name situation) { s.mark(marks.Situation, string(name)) }

// touch notes that an action has taken effect on an image, and counts a pair for each earlier one. An action that lasts,
// such as a freeze, calls end when it is over, and is in no later pair.
func (s *sim) touch(img *image, v verb) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, earlier := range verbs {
		if slices.Contains(img.touches, earlier) {
			s.mark(marks.Pair, pairName(earlier, v))
		}
	}
	img.touches = append(img.touches, v)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		i := slices.Index(img.touches, v)
		img.touches = slices.Delete(img.touches, i, i+1)
	}
}
