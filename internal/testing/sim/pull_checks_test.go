package sim

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// All functions of this file are called with s.mu held.

// begin notes what the site knows before a pull.
func (p *clientPull) begin() {
	g := p.group
	p.began, p.changes = time.Now(), p.repositoryChanges()
	subscriptionMayChange := g.wavers && isSecret(p.ref.repo)
	p.isKnown = !subscriptionMayChange && !slices.ContainsFunc(p.repositoryRefs(), p.mayLackRecord)
	p.isForbidden = p.knows(p.forbids)
	p.isAdmitted = p.knowsLogin()
	p.hadLoss = p.hasLoss()
	p.noteStored()
	g.traffic.allowed += overheadPerRecord
}

func (t *site) mayLackRecord(f *ref) bool {
	return f.restored || !t.knows(func(snap *catalog.Snapshot) bool {
		position := snap.Position()
		return position.GetEpoch() == t.s.catalog.Position().GetEpoch() && position.GetRevision() >= f.record.GetRevision()
	})
}

func (p *clientPull) forbids(snap *catalog.Snapshot) bool {
	rules := pull.For(snap, p.group.path)
	hasAccount := slices.ContainsFunc(rules.Accounts, func(a pull.Account) bool { return a.Name == p.login })
	needsLogin := rules.RequiresAnyLogin() && strings.HasPrefix(p.ref.repo, stagedProject)
	return needsLogin && (!hasAccount || p.login == appsLogin)
}

// knowsLogin reports whether the site has the settings, and they admit the client.
func (p *clientPull) knowsLogin() bool {
	return p.knows(func(snap *catalog.Snapshot) bool {
		return pull.For(snap, p.group.path).RequiresAnyLogin() && !p.forbids(snap)
	})
}

func (p *clientPull) repositoryRefs() []*ref {
	return filter(p.s.allRefs(), func(f *ref) bool { return f.repo == p.ref.repo })
}

// repositoryChanges grows with each order and each revision in the repository.
func (p *clientPull) repositoryChanges() (n int) {
	for _, f := range p.repositoryRefs() {
		n += f.changes
	}
	return n
}

// isSettled reports whether the site has known the last state of the repository since the pull began.
func (p *clientPull) isSettled() bool { return p.isKnown && p.changes == p.repositoryChanges() }

func (p *clientPull) hasLoss() bool {
	return slices.ContainsFunc(p.repositoryRefs(), func(f *ref) bool { return f.lost[p.site] })
}

func (p *clientPull) noteStored() {
	if p.reference == p.ref.tag {
		p.stored = append(p.stored, p.shows(p.ref))
	} else if p.registry.has(p.ref.repo, p.reference) {
		p.stored = append(p.stored, p.reference)
	}
}

// tags returns those that can entitle the client to an image.
func (p *clientPull) tags() []*ref {
	if p.reference == p.ref.tag {
		return []*ref{p.ref}
	}
	return p.repositoryRefs()
}

// isEntitledTo reports whether the reference stands for an image at the group now.
func (p *clientPull) isEntitledTo(digest string) bool {
	return slices.ContainsFunc(p.tags(), func(f *ref) bool { return p.group.isGiven(f) && f.last(p.group) == digest })
}

// checkServed checks the manifest that a client has got, and returns its image. Other checks watch what the registry stores.
func (p *clientPull) checkServed(digest string) *image {
	s, g, img := p.s, p.group, p.s.images[digest]
	p.noteStored()
	wasGiven := func(f *ref) bool { return slices.Contains(f.values[g], digest) }
	switch {
	case p.isForbidden && p.knows(p.forbids):
		s.violated("least reach: %s succeeds, although the site knows that this login is not enough", p)
	case img == nil:
		s.violated("unchanged: %s gets %s, which nobody has pushed", p, digest)
	case slices.Contains(p.stored, digest):
	case !g.mayGet(img.repo) || !slices.ContainsFunc(p.tags(), wasGiven):
		s.violated("least reach: %s gets %s, which was not published for it", p, img)
	case p.isSettled() && (img.purged || !p.isEntitledTo(digest)):
		s.violated("withdrawn: %s gets %s, although the site knows better", p, img)
	default:
		p.allowFetch(img)
	}
	return img
}

// allowFetch lets the blobs cross the link once more that subscribe.keep may have removed. A large spool then keeps them.
func (p *clientPull) allowFetch(img *image) {
	a := &p.group.traffic
	if a.pulled == nil || p.group.hasSmallSpool() {
		a.pulled = map[string]bool{}
	}
	for digest, content := range img.blobs {
		if p.s.excused(bytesOnDemand, !a.pulled[digest] && !p.registry.has(img.repo, digest)) {
			a.pulled[digest] = true
			a.allowed += framed(content) + overheadPerRecord
		}
	}
}

// checkEnd checks that a pull which is allowed ends with its image, or with a reason. img is nil if it got no manifest.
func (p *clientPull) checkEnd(img *image, err error) {
	s, g := p.s, p.group
	wanted := p.reference
	if img != nil {
		wanted = img.top.Digest
	} else if wanted == p.ref.tag {
		wanted = p.ref.last(g)
	}
	answer, isAnswer := errors.AsType[*refusal](err)
	hasFault := g.traffic.faults > 0 || g.pathImpairedSince(p.began)
	overlaps := !p.isSettled() || !p.isAdmitted || !p.knowsLogin()

	// Any of these causes can also break a pull off.
	isOneOf := func(statuses ...int) bool { return !isAnswer || slices.Contains(statuses, answer.status) }
	switch {
	case err == nil && slices.Contains(p.stored, wanted):
		s.reach(imagePulled)
	case err == nil:
		s.reach(pulledOnDemand)
	case p.isForbidden:
		s.reach(pullForbidden)
	case p.isSettled() && !p.isEntitledTo(wanted):
		s.reach(pullNotEntitled)
	case isAnswer && strings.Contains(answer.body, "fanout site "+p.name):
		s.reach(pullExplained)
		isLimited := g.hasSmallSpool() || g.pathHadBudgetSince(p.began)
		hasCause := hasFault || isLimited || !p.isSettled()
		if answer.status == http.StatusServiceUnavailable && !hasCause {
			s.violated("explained: %s is postponed without a fault: %v", p, err)
		}
	case s.excused(pullOverlaps, overlaps && isOneOf(http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound)):
	case s.excused(lossUnnoticed, (p.hadLoss || p.hasLoss()) && isOneOf(http.StatusNotFound)):
	case s.excused(errorByFault, g.impairedSince(p.began) && isOneOf(faultStatuses...)):
	case s.excused(pullBrokenOff, !isAnswer && hasFault):
	default:
		s.violated("explained: %s fails without a reason: %v", p, err)
	}
}

// faultStatuses are the answers to a pull that a fault at the site can explain. An agent that has lost its data knows neither
// the images nor the logins.
var faultStatuses = []int{http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusServiceUnavailable}

// pathHadBudgetSince reports whether a budget may have slowed the links down to the group since a time. s.mu is held.
func (g *group) pathHadBudgetSince(since time.Time) bool {
	return g != nil && (g.budgeted || g.budgetEnded.Add(aftermath).After(since) || g.parent.pathHadBudgetSince(since))
}
