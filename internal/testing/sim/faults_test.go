package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/tree"
)

// outage draws how long a fault lasts. The limits lie around the timeouts of raft, of calls and of links.
func outage(r *rand.Rand) time.Duration {
	return between(r, 0, pick(r, 2*time.Second, 15*time.Second, 15*time.Second, longestOutage))
}

// fault returns an action that breaks something at a group, waits, and heals it.
func (s *sim) fault(r *rand.Rand, at *group, lock, what string, inject, heal func()) action {
	lasts := outage(r)
	return action{what: fmt.Sprintf("%s for %s", what, lasts), locks: []string{lock}, do: func() {
		defer s.disturb(at)()
		inject()
		s.sleep(lasts)
		heal()
	}}
}

func crashAgent(s *sim, r *rand.Rand) action {
	t, powerOff := pick(r, s.sites...), r.IntN(2) == 0
	what := map[bool]string{true: "power off ", false: "kill "}[powerOff] + t.name
	crash := func() {
		t.crash(powerOff)
		s.locked(func() { t.isPoweredOff = powerOff })
	}
	boot := func() {
		s.locked(func() { t.isPoweredOff = false })
		t.boot()
	}
	return s.lasting(r, t.group, t.name, what, &t.agentDown, crash, boot)
}

// crashWhileWriting kills an agent when its registry has carried out a write, and the response is on its way.
func crashWhileWriting(s *sim, r *rand.Rand) action {
	t, nth := pick(r, withRegistry(s.sites)...), 1+r.IntN(4)
	return s.fault(r, t.group, t.name, fmt.Sprintf("kill %s after PUT number %d", t.name, nth), func() {
		puts := make(chan struct{}, nth)
		defer t.registry.onPut(func() {
			select {
			case puts <- struct{}{}:
			default:
			}
		})()
		timeout, cancel := s.call()
		defer cancel()
		for range nth {
			select {
			case <-puts:
			case <-timeout.Done():
			}
		}
		t.crash(false)
	}, t.boot)
}

func restartAgent(s *sim, r *rand.Rand) action {
	t := pick(r, s.sites...)
	return s.lasting(r, t.group, t.name, "stop "+t.name, &t.agentDown, t.stop, t.boot)
}

func stopRegistry(s *sim, r *rand.Rand) action {
	t := pick(r, withRegistry(s.sites)...)
	return s.lasting(r, t.group, t.registryLock(), "stop the registry of "+t.name, &t.registryDown, t.registry.Stop, t.registry.Start)
}

func breakUplink(s *sim, r *rand.Rand) action {
	g := pick(r, s.groups[1:]...)
	how, inject := breakage(r, g.uplink)
	return s.lasting(r, g, g.path+" link", "the link down to "+g.path+" "+how, &g.linkDown, inject, g.uplink.Heal)
}

// isolateMember breaks the link from a member to all other members, to one of them, or to everything.
func isolateMember(s *sim, r *rand.Rand) action {
	t := pick(r, s.sites...)
	for range 3 {
		if len(t.group.sites) == 1 {
			t = pick(r, s.sites...)
		}
	}
	others := pick(r, t.group.path, t.group.path, pick(r, t.group.sites...).name, world.Anywhere)
	if others == t.name || len(t.group.sites) == 1 {
		others = world.Anywhere
	}
	link := s.world.Link(t.name, others)
	how, inject := breakage(r, link)
	return s.fault(r, t.group, t.name+" link", "the link from "+t.name+" to "+others+" "+how, inject, link.Heal)
}

func breakage(r *rand.Rand, l *world.Link) (how string, inject func()) {
	switch r.IntN(6) {
	case 0:
		return "is silent in this direction", l.Forward.Silence
	case 1:
		return "is silent in the other direction", l.Back.Silence
	case 2, 3:
		return "is silent", l.Silence
	}
	return "is cut", l.Cut
}

// slowUplink is no excuse to send anything twice.
func slowUplink(s *sim, r *rand.Rand) action {
	g, kbit, delay := pick(r, s.groups[1:]...), pick[int64](r, 64, 256), between(r, 0, time.Second)
	lasts := between(r, 10*time.Second, 2*time.Minute)
	what := fmt.Sprintf("the link down to %s has %d kbit/s and a delay of %s for %s", g.path, kbit, delay, lasts)
	return action{what: what, locks: []string{g.path + " rate"}, do: func() {
		defer s.impair(g)()
		g.uplink.Shape(kbit*world.Kbit, delay)
		s.sleep(lasts)
		g.uplink.Shape(g.rate, g.delay)
	}}
}

// applyBudget slows or stops the link to a group, or all links to its children. That is no excuse to send anything
// twice, either. A budget with a schedule stays, and its period must end by itself.
func applyBudget(s *sim, r *rand.Rand) action {
	g, kbit, lasts := pick(r, s.groups...), pick[int64](r, 0, 0, 64, 256), between(r, time.Second, 2*time.Minute)
	budget := &catalogv1.Budget{Name: path.Base(g.path), Groups: []string{g.path}}
	periods, links := allDay(kbit), "the link to"
	if g.parent == nil || len(g.children) > 0 && r.IntN(3) == 0 {
		budget.Children, links = periods, "the children of"
	} else {
		budget.Link = periods
	}
	what, scheduled := fmt.Sprintf("give %s %s a budget of %d kbit/s for %s", links, g.path, kbit, lasts), r.IntN(3) == 0
	if scheduled {
		what = fmt.Sprintf("give %s %s a budget of %d kbit/s during the next minute", links, g.path, kbit)
	}
	return action{what: what, locks: []string{g.path + " budget"}, do: func() {
		if next := time.Now().UTC().Add(time.Minute).Truncate(time.Minute); scheduled {
			periods[0].From = uint32(next.Hour()*60 + next.Minute())
			periods[0].To, lasts = periods[0].From+1, time.Until(next)+time.Minute
		}
		s.locked(func() { g.budgeted = true })
		defer s.locked(func() { g.budgeted, g.budgetEnded = false, time.Now() })
		remove := s.setBudget(budget)
		s.sleep(lasts)
		if !scheduled {
			remove()
		}
	}}
}

func allDay(kbit int64) []*catalogv1.RatePeriod {
	return []*catalogv1.RatePeriod{{Days: 0x7f, To: 24 * 60, Rate: kbit * 1000}}
}

func (s *sim) setBudget(budget *catalogv1.Budget) (remove func()) {
	hq, name := s.hq(), budget.GetName()
	s.command(hq, "store the budget of "+name,
		send(hq, (*process).SetBudgets, &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{budget}, Upsert: true}))
	return func() {
		began := time.Now()
		mayBeDeleted := func() bool { return hq.impairedSince(began) } // the answer to an earlier attempt may be lost
		s.attempt(hq, "delete the budget of "+name, mayBeDeleted,
			send(hq, (*process).SetBudgets, &adminv1.SetBudgetsRequest{Remove: []string{name}}))
	}
}

func wipeRegistry(s *sim, r *rand.Rand) action {
	t, lasts := pick(r, withRegistry(s.sites)...), pick(r, 0, outage(r))
	locks := []string{t.registryLock()}
	if t.group == s.hq() && len(t.registryUsers()) == len(withRegistry(t.group.sites)) {
		// The two actions would wait for each other: this one stops all pushes until headquarters is synced,
		// which needs true clocks, and jumpClock corrects a clock only after a push.
		locks = append(locks, shared(trueClocks))
	}
	return action{
		what:  fmt.Sprintf("wipe the registry of %s, and start it after %s", t.name, lasts),
		locks: locks,
		do:    func() { t.lose("", true, lasts) },
	}
}

// loseAgentData takes the disk of one member of a group at a time, since no group survives the loss of its majority.
// A group of one below headquarters is founded again.
func loseAgentData(s *sim, r *rand.Rand) action {
	t, lasts := pick(r, s.sites...), outage(r)
	if len(t.group.sites) == 1 && t.group.parent == nil {
		t = pick(r, s.sites[1:]...)
	}
	return action{
		what:  fmt.Sprintf("lose the data of the agent %s, and start it after %s", t.name, lasts),
		locks: []string{t.name, t.group.path + " data"},
		do:    func() { t.lose(wholeDataDir, false, lasts) },
	}
}

// What an agent can lose.
const wholeDataDir, raftDB, metaDB = ".", "raft/raft.db", "store/meta.db"

// lose destroys a path of a site's agent, the content of its registry, or both. It returns when the site has recovered.
func (t *site) lose(path string, content bool, lasts time.Duration) {
	s, agentData := t.s, path != ""
	losers := []*site{t}
	if content {
		losers = t.registryUsers()
	}
	for _, t := range losers {
		s.locked(func() { t.closed++ })
		defer s.locked(func() { t.closed-- })
		s.until("no push at "+t.name+" is unpublished", func() (err error) {
			s.locked(func() { err = unless(!s.excused(lossDelayed, t.clients > 0), "%d are", t.clients) })
			return err
		})
	}
	if content && !t.wipe() {
		s.say("the registry of %s is not wiped, since it has the last copy of an image", t.name)
		content = false
	}
	defer s.disturb(t.group)()
	var oldID string
	if agentData {
		s.until(t.name+" has a vote", func() (err error) { oldID, err = t.voterID(); return err })
		t.crash(true)
		if path == wholeDataDir {
			s.must(os.RemoveAll(t.dataDir()))
		} else {
			s.must(os.Truncate(filepath.Join(t.dataDir(), path), 3*4096))
		}
		t.forget(path)
		if s.is(func() bool { return len(t.group.frozenBy()) > 0 }) {
			s.reach(frozenDataLost)
		}
	}
	if s.sleep(lasts); content {
		t.registry.Start()
	}
	if agentData {
		t.boot()
		s.until(t.name+" has a vote again", func() error {
			id, err := t.voterID()
			return errors.Join(err, unless(id != oldID || path == metaDB, "the group has only its old disk"), t.group.knowsVoter(id))
		})
	}
	if t.group.parent == nil {
		s.sleep(aftermath / 2) // until the agent has noticed the loss, its reports are old
		s.until(t.name+" is synced again", func() error {
			if agentData {
				t.settleOldImages()
			}
			return s.reportedSynced(losers...)
		})
	}
}

// rememberedImages is the number of earlier images of a tag that the manual promises to recognize.
const rememberedImages = 10

// settleOldImages decides the conflicts that the manual announces for an agent without its data: its registry shows an
// image that the tag has left too long ago. Any other conflict stays.
func (t *site) settleOldImages() {
	s := t.s
	var refs []*ref
	s.locked(func() { refs = s.allRefs() })
	for _, f := range refs {
		old, later := "", map[string]bool{}
		s.locked(func() {
			old = t.tagsAtLoss[f.name]
			for _, digest := range slices.Backward(f.values[t.group]) {
				if digest == old {
					break
				}
				later[digest] = true
			}
		})
		if delete(later, ""); old == "" || len(later) <= rememberedImages {
			continue
		}
		if s.excused(falseConflict, slices.Equal(s.losers(f), []string{old})) && s.tryLock(f.name) {
			s.say("%s does not recognize %s at %s", t.name, short(old), f.name)
			s.settleConflict(f)
			s.unlock(f.name)
		}
	}
}

// wipe stops the registry and removes its content, unless that would destroy the last copy of an image.
func (t *site) wipe() (done bool) {
	s := t.s
	s.still(func() {
		s.locked(func() {
			if s.excused(lastCopy, t.hasLastCopy()) {
				return
			}
			done = true
			if t.fake != nil {
				s.countExcuse(registryCompletes)
			}
			t.noteDestroyed(t.completeImages())
			for _, t := range t.registryUsers() {
				if t.runs != nil {
					s.countExcuse(runningWiped)
				}
				t.runs = nil
				for _, f := range s.refs {
					t.loses(f)
				}
			}
		})
		if done {
			t.registry.Stop()
			t.registry.wipe()
			s.say("the registry of %s is wiped", t.name)
		}
	})
	return done
}

// forget notes that the site has lost its memory. If it is a whole group and has followed a fallback parent, its own
// parent may be behind that one, and nothing can tell it so.
func (t *site) forget(path string) {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	for _, child := range t.group.children {
		child.unknown = child.unknown || len(t.group.sites) == 1 && path != metaDB
	}
	if path != raftDB {
		t.forgot = time.Now()
	}
	if t.registry != nil && path != raftDB {
		t.tagsAtLoss = t.registry.Tags()
	}
	mayGoBack := t.s.excused(backAfterLoss, t.group.fallback && len(t.group.sites) == 1 && path == wholeDataDir)
	for _, f := range t.s.refs {
		if mayGoBack {
			f.reached[t] = 0
		}
	}
}

// longestOutage is the longest time for which a fault is drawn.
const longestOutage = 90 * time.Second

// forgotSince reports whether the site's agent has lost its data after a time, or had not recovered from that by then.
// s.mu is held.
func (t *site) forgotSince(since time.Time) bool {
	return t.forgot.Add(longestOutage + aftermath).After(since)
}

// voterID returns the ID under which the site has a vote in its group.
func (t *site) voterID() (string, error) {
	resp, err := ask(t.group, (*process).Members, &adminv1.MembersRequest{})
	i := slices.IndexFunc(resp.GetMembers(), func(m *adminv1.MemberInfo) bool { return m.GetSite() == t.name && m.GetVoter() })
	if i < 0 {
		return "", fmt.Errorf("it has none: %v, %v", resp, err)
	}
	return resp.GetMembers()[i].GetId(), nil
}

// knowsVoter returns an error unless all running members have a vote in their logs. What only the root lists is lost
// if it crashes.
func (g *group) knowsVoter(id string) error {
	for _, t := range g.sites {
		a := t.running().supervisor.Agent()
		if a != nil && !slices.ContainsFunc(a.Node.Servers(), func(s tree.Server) bool { return s.ID == id && s.Voter }) {
			return fmt.Errorf("%s does not know of it", t.name)
		}
	}
	return nil
}

// deleteBelow deletes a tag below headquarters by hand. The agent must put it back.
func deleteBelow(s *sim, r *rand.Rand) action {
	t := pick(r, withRegistry(s.sites[len(s.hq().sites):])...)
	return s.onImage(r, "delete a tag of an image at "+t.name, t.showsImage, func(img *image) {
		f := s.pickTag(r, img)
		s.still(func() {
			if t.shows(f) != "" {
				for _, user := range t.registryUsers() {
					s.locked(func() { user.loses(f) })
				}
				s.say("%s is deleted at %s", f, t.name)
				t.registry.deleteTag(f.repo, f.tag)
			}
		})
	})
}

// limitLink gives the link to a group a budget, until lift is called.
func (s *sim) limitLink(g *group, kbit int64) (lift func()) {
	return s.setBudget(&catalogv1.Budget{Name: path.Base(g.path), Groups: []string{g.path}, Link: allDay(kbit)})
}
