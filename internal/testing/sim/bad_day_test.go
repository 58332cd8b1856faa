package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// badDay is the end of a secured run. People release while provinces go away and others practise a recovery. All
// other actions and faults are drawn, too. Then headquarters is lost, with all that is under way.
type badDay struct {
	pipeline
	stream     *actionStream
	saved      backup
	standby    *site // nil: the backup is restored
	away       []*group
	cutLinks   []*world.Link
	afterHeals []func()
	// release is the last rollout. Nobody waits for it.
	release *rollout
}

func (s *sim) haveBadDay(r *rand.Rand, saved backup) {
	d := &badDay{pipeline: pipeline{s, r, stagedProject + "day"}, saved: saved}
	for _, g := range s.groups {
		defer s.allowResends(g)()
	}
	if r.IntN(3) == 0 {
		d.standby = s.addStandby("hq-dr")
	}
	d.promoteAs(d.build(), "live")
	s.converge()
	d.cutOff(pick(r, s.cities()...))
	d.stream = s.startStream(rand.New(rand.NewPCG(r.Uint64(), 0)))

	steps := []func(){d.promote, d.pushLatest}
	for range 2 + r.IntN(5) {
		steps = append(steps, pick(r, d.promote, d.advance, d.advance, d.rollBack, d.pushLatest, d.save))
	}
	steps = append(steps, pick(r, d.loseProvince, d.advance), pick(r, d.drill, d.takeOverByMistake, d.save, d.save))
	for _, i := range r.Perm(len(steps)) {
		steps[i]()
		d.pause()
	}
	if r.IntN(3) == 0 {
		d.loseProvince()
	}
	d.recover()
}

func (d *badDay) pause() { d.sleep(between(d.r, 0, pick(d.r, 200*time.Millisecond, 10*time.Second))) }

func (d *badDay) cutOff(g *group) {
	unlock := d.lock(g.path + " link")
	healed := d.impair(g)
	d.say("%s is cut off", g.path)
	d.away = append(d.away, g)
	for _, link := range g.traffic.links {
		link.Cut()
		d.cutLinks = append(d.cutLinks, link)
	}
	d.afterHeals = append(d.afterHeals, healed, unlock)
}

// unblock heals the cut links if a step lasts longer than any fault, until done is called. It then waits for a drawn action
// that needs an absent group.
func (d *badDay) unblock() (done func()) {
	links := slices.Clone(d.cutLinks)
	timer := time.AfterFunc(3*time.Minute, func() {
		d.say("the absent groups return for a while")
		for _, link := range links {
			link.Heal()
		}
	})
	return func() {
		timer.Stop()
		for _, link := range links {
			link.Cut()
		}
	}
}

func (d *badDay) loseProvince() {
	if len(d.away) == 1 {
		province := pick(d.r, d.hq().children...)
		d.keepCatalog(province)
		d.cutOff(province)
	}
}

// keepCatalog keeps a province of one member from losing its catalog together with headquarters. No group could then return it.
func (d *badDay) keepCatalog(province *group) {
	if len(province.sites) > 1 || slices.Contains(d.away, province) {
		return
	}
	d.lock(shared(province.path + " data"))
	d.until(province.path+" has its catalog", func() error {
		return unless(province.sites[0].catalog().Position().GetRevision() > 0, "it has none")
	})
}

// awaitCalm waits until no drawn fault is active, and lets none begin until resume is called.
func (d *badDay) awaitCalm() (resume func()) {
	defer d.unblock()()
	d.stream.paused.Store(true)
	d.sleep(streamPatience + time.Second)
	hasDrawnFault := func(g *group) bool {
		if slices.Contains(d.away, g) {
			return g.faults > 1
		}
		return g.faults > 0
	}
	d.until("the drawn faults have ended", func() error {
		return unless(!d.is(func() bool { return slices.ContainsFunc(d.groups, hasDrawnFault) }), "they have not")
	})
	return func() { d.stream.paused.Store(false) }
}

// save makes the copy from which headquarters will return. A standby falls behind from now on.
func (d *badDay) save() {
	if d.standby == nil {
		d.saved = d.backUp()
		return
	}
	d.say("the standby is cut off")
	for _, t := range d.hq().sites {
		d.world.Link(d.standby.name, t.name).Cut()
	}
}

func (d *badDay) pushLatest() {
	defer d.unblock()()
	f := d.ref("app/day:latest")
	d.push(d.r, f, d.newImage(d.r, f, pick(d.r, 1<<10, 200<<10)))
}

func (d *badDay) promote() {
	defer d.unblock()()
	req := &adminv1.StartRolloutRequest{Supersede: true, Others: "finish"}
	canary := pick(d.r, nil, pick(d.r, d.groups[1:]...))
	if canary != nil {
		req.Plan = fmt.Appendf(nil, plan, 2, "", canary.path)
	}
	img := d.build()
	x := d.newRollout(d.r, canary).add(img, img.firstTag, pick(d.r, "live", "live", img.firstTag.tag))
	if x.promote(req) {
		d.release = x
	}
}

func (d *badDay) advance() {
	if x := d.release; x != nil && x.stored().GetPhase() == catalog.RolloutAwaitingApproval {
		d.locked(func() { x.approved = true })
		x.steer(x.stored(), "approve", "")
	}
}

func (d *badDay) rollBack() {
	if x := d.release; x != nil {
		x.orderRollback()
	}
}

// drill restores a backup beside production's registry, on a machine that reaches nothing else.
func (d *badDay) drill() {
	d.reach(drillFinished)
	d.runBeside(d.addSpare("hq-drill"), d.saved.bytes())
}

func (d *badDay) takeOverByMistake() {
	d.reach(mistakenTakeover)
	t := d.addStandby("hq-hasty")
	d.runBeside(t, t.leaveStandby())
}

// runBeside finishes the restore of a second headquarters that is cut off. Later its network returns, perhaps only to the
// provinces, and the agents of the real one restart. Each move of a tag is checked all the while.
func (d *badDay) runBeside(t *site, saved []byte) {
	hq := d.hq()
	for _, other := range d.sites {
		d.world.Link(t.name, other.name).Cut()
	}
	d.pushLatest()
	if hq.embedded {
		t.addRegistry()
	} else {
		t.registry, t.fake = hq.sites[0].registry, hq.sites[0].fake
	}
	t.bootFrom(saved)
	d.finishRestore(t.group)
	defer d.awaitCalm()() // a group that can't reach the real one would be right to follow
	d.sleep(between(d.r, 30*time.Second, time.Minute))

	healed := pick(d.r, d.sites, d.sites[len(hq.sites):])
	for _, other := range healed {
		d.world.Link(t.name, other.name).Heal()
	}
	if len(healed) == len(d.sites) {
		d.awaitCause(hq, "second-headquarters")
	}
	// The action that has locked a member may itself wait for an absent group.
	locked := d.unblock()
	for _, member := range hq.sites {
		defer d.lock(member.name)()
	}
	locked()

	restarted := d.impair(hq)
	for _, member := range hq.sites {
		member.stop()
	}
	d.sleep(between(d.r, time.Second, 40*time.Second))
	for _, member := range hq.sites {
		member.boot()
	}
	restarted()
	d.pushLatest()
	for _, other := range d.sites {
		if other.catalog().Position().GetEpoch() == t.catalog().Position().GetEpoch() {
			d.fail("does no harm: %s follows %s, although headquarters was alive", other.name, t.name)
		}
	}
	t.crash(true)
}

// reserveHeadquarters waits for the end of the faults at the machines that will be lost, since their healing would start them
// again. After release, their successors may crash.
func (d *badDay) reserveHeadquarters() (release func()) {
	defer d.unblock()()
	hq := d.hq()
	d.lock(shared(trueClocks))
	d.lock(shared(hq.path + " data"))
	for _, province := range hq.children {
		d.keepCatalog(province)
	}
	machines := slices.Clone(hq.sites)
	if d.standby != nil {
		machines = append(machines, d.standby)
	}
	for _, t := range machines {
		for _, part := range []string{"", " link", " disk", " registry"} {
			d.lock(t.name + part)
		}
	}
	return func() {
		for _, t := range hq.sites {
			d.unlock(t.name)
		}
	}
}

// recover loses headquarters, and does what the product then asks of an admin.
func (d *badDay) recover() {
	release := d.reserveHeadquarters()
	pick(d.r, d.promote, d.advance, d.rollBack, d.pushLatest, d.pause)()
	d.pause()
	d.locked(func() {
		if slices.ContainsFunc(d.rollouts, (*rollout).isActive) {
			d.reach(lostDuringRollout)
		}
		hasDrawnFault := func(g *group) bool { return g.faults > 0 && !slices.Contains(d.away, g) }
		if slices.ContainsFunc(d.groups[1:], hasDrawnFault) {
			d.reach(lostDuringFault)
		}
	})
	if len(d.away) > 1 {
		d.reach(lostWithProvinceAway)
	}
	recovered := d.impair(d.hq())
	d.stopHeadquarters()
	d.stream.interrupt()
	d.noteSurvivors(d.away)
	var former *group
	if d.standby == nil {
		d.wipeHeadquarters()
		d.sleep(between(d.r, 0, time.Minute))
		d.restore(d.saved)
	} else {
		former = d.takeOver(d.standby)
	}
	recovered()
	release()
	d.sleep(between(d.r, 0, 40*time.Second))
	for _, i := range d.r.Perm(len(d.cutLinks)) {
		d.cutLinks[i].Heal()
		d.sleep(between(d.r, 0, 20*time.Second))
	}
	d.cutLinks = nil
	for _, end := range d.afterHeals {
		end()
	}
	d.stream.stop()
	d.awaitFollowers()
	if former != nil {
		d.letReturn(former)
	}
	if d.verifier != nil {
		r := d.verifier.badDayDraws
		d.requireVerifierAgain(r, pick(r, verifiedRepositories...))
	}
	d.cleanUp(d.r)
	d.pushLatest()
	d.converge()
}
