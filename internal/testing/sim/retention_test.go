package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
)

// What follows when a tag has expired.
const (
	staysExpired = "leave it"
	pushedAgain  = "push to it again"
	unpublished  = "unpublish it"
)

// expire pushes a tag. Then retention deletes it in all registries of headquarters, perhaps while sites still fetch it.
func expire(s *sim, r *rand.Rand) action {
	name, after := fmt.Sprint("app/old:v", r.Uint32()), pick(r, 0, between(r, 0, 20*time.Second))
	then := pick(r, staysExpired, staysExpired, pushedAgain, unpublished)
	return action{what: fmt.Sprintf("push %s, let it expire after %s, and %s", name, after, then), do: func() {
		f := s.ref(name)
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		s.sleep(after)
		s.expire(r, f)
		switch then {
		case pushedAgain:
			s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		case unpublished:
			s.unpublish(f, f.name)
		default:
			s.until("all sites know that "+name+" has expired", s.synced)
			s.locked(func() { f.forgotten = true })
		}
	}}
}

func (s *sim) expire(r *rand.Rand, f *ref) {
	at, leave := s.enter(r, f, s.hq().registries)
	defer leave()
	s.until("headquarters is synced", func() error { return s.reportedSynced(at...) }) // see deleteInRegistry
	s.expect(f, "", s.hq())
	s.locked(func() { f.expired = true })
	s.say("retention deletes %s", f.name)
	for _, t := range at {
		t.registry.deleteTag(f.repo, f.tag)
		s.locked(func() { f.reached[t] = len(f.values[t.group]) - 1 })
		t.collect(1)
	}
	s.settle(f)
}

func collectGarbage(s *sim, r *rand.Rand) action {
	t := pick(r, withRegistry(s.sites)...)
	return action{what: "collect the garbage of " + t.name, do: func() {
		if t.collect(0); t.group.embedded { // its first collection takes nothing: see embedded.collect
			s.sleep(embeddedGrace + time.Second)
			t.collect(0)
		}
	}}
}

// collect removes all that has no tag, also of an image that is arriving. It does nothing while other clients push.
func (t *site) collect(ownClients int) {
	s, done := t.s, false
	s.still(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if done = t.hasClients(ownClients) && !t.hasLastCopy(); !done {
			return
		}
		held := t.undoable()
		for _, user := range t.registryUsers() {
			user.wiped = time.Now()
		}
		t.registry.collect()
		t.checkPullable()
		for _, img := range held {
			if !t.holds(img) {
				s.violated("durable: %s has deleted the tag of %s without a hold", t.name, short(img.top.Digest))
			}
		}
	})
	if done {
		s.say("the garbage of %s is collected", t.name)
		s.disturb(t.group)()
	}
}

// undoable returns the images whose tag the agent has deleted, and that are still there for an undo. s.mu is held.
func (t *site) undoable() (list []*image) {
	for _, name := range movingRefs {
		f := t.s.refs[name]
		if f == nil || f.changing || t.s.holds > 0 || t.group.trims || isSecret(name) || len(f.shown[t]) < 2 {
			continue
		}
		values, shown := f.values[t.group], f.shown[t]
		if last := shown[len(shown)-2:]; last[1] == "" && slices.Equal(last, values[len(values)-2:]) {
			if img := t.s.images[last[0]]; img != nil && !img.purged && t.holds(img) {
				list = append(list, img)
			}
		}
	}
	return list
}

// holds reports whether the registry has the manifest of an image, in its repository or in that of the holds.
func (t *site) holds(img *image) bool {
	return t.registry.has(img.repo, img.top.Digest) || t.registry.has(registry.HeldRepository, img.top.Digest)
}

// checkHoldsEnd waits until the holds have ended, if they are short. It first unpublishes the versions of releases, which
// are held for as long as they can be promoted.
func (s *sim) checkHoldsEnd() {
	if s.holds == 0 {
		return
	}
	var refs []*ref
	s.locked(func() { refs = s.allRefs() })
	for _, f := range refs {
		if strings.HasPrefix(f.repo, stagedProject) && f.tag != "live" {
			s.unpublish(f, f.name)
		}
	}
	s.until("the holds have ended", s.holdsEnded)
}

// holdsEnded returns an error if a registry still holds an image that no pin needs.
func (s *sim) holdsEnded() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range withRegistry(s.sites) {
		for name, digest := range t.registry.Tags() {
			repo, tag, _ := strings.Cut(name, ":")
			isHold := repo == registry.HeldRepository || strings.HasPrefix(tag, registry.HoldPrefix+short(digest)) // not a date
			if hex, _, ok := strings.Cut(tag, "."); ok && repo == registry.HeldRepository {
				digest = "sha256:" + hex // the hold may show only a list of its blobs
			}
			img := s.images[digest]
			if !isHold || img == nil {
				continue
			}
			if pin := s.refs[img.pinName()]; pin == nil || pin.last(t.group) == "" {
				return fmt.Errorf("%s holds %s@%s as %s", t.name, img.repo, short(digest), name)
			}
		}
	}
	return nil
}

// pushVersions pushes releases whose order is certain, so that the model knows which of them subscribe.keep keeps.
func pushVersions(s *sim, r *rand.Rand) action {
	times, withdraw := 1+r.IntN(3), r.IntN(3) == 0
	what := fmt.Sprintf("push %d versions, and unpublish the last: %v", times, withdraw)
	return action{what: what, locks: []string{trueClocks}, do: func() {
		var f *ref
		for range times {
			place := s.nextPlace()
			f = s.ref(fmt.Sprint("app/versions:1.", place))
			s.locked(func() { f.version = place })
			s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
			s.sleep(between(r, time.Second, 5*time.Second)) // Harbor's times are whole seconds
		}
		if withdraw {
			s.unpublish(f, f.name)
		}
	}}
}

// nextPlace returns a number for ref.version that is higher than all earlier ones.
func (s *sim) nextPlace() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.versions++
	return s.versions
}

// resubscribe changes subscribe.keep of a city, or its repositories, and restarts its members one by one.
func resubscribe(s *sim, r *rand.Rand) action {
	g, keep, repositories := pick(r, s.cities()...), r.IntN(4), r.IntN(2) == 0
	restart := func() {
		defer s.disturb(g)()
		for _, t := range g.sites {
			for !s.tryLock(t.name) {
				s.sleep(time.Second)
			}
			t.stop()
			t.boot()
			s.unlock(t.name)
		}
	}
	if !repositories {
		return action{what: fmt.Sprintf("set keep of %s to %d", g.path, keep), do: func() {
			s.locked(func() { g.keep, g.trims = keep, g.trims || keep > 0 })
			restart()
		}}
	}
	name := fmt.Sprintf("secret/r%d:v1", r.Uint32()) // it shows when the change has reached a site
	what := "let " + g.path + " subscribe to secrets, or no longer"
	return action{what: what, locks: []string{g.parent.path + " demand"}, do: func() {
		f, sites := s.ref(name), slices.Concat(g.sites, g.parent.sites)
		s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
		s.awaitDemand(f, sites)
		s.locked(func() {
			g.secrets, g.wavers, g.parent.wavers = !g.secrets, true, true
			g.wavered, g.parent.wavered = true, true
			for _, img := range s.images {
				if isSecret(img.repo) {
					g.allowImage(img)
					g.parent.allowImage(img)
				}
			}
		})
		restart()
		s.awaitDemand(f, sites)
		s.sleep(aftermath / 2) // reports are old, and deliveries may still end
		s.until("the sites are synced", func() error { return s.reportedSynced(sites...) })
		s.locked(func() { g.wavers, g.parent.wavers = false, false })
	}}
}

// applyKeep sets subscribe.keep of all cities at headquarters. Those that have their own keep it.
func applyKeep(s *sim, r *rand.Rand) action {
	keep, allow := r.IntN(4), r.IntN(2) == 0
	what := fmt.Sprintf("apply keep: %d to all cities, and allow the removals: %v", keep, allow)
	return action{what: what, locks: []string{"group documents"}, do: func() {
		for _, g := range s.cities() {
			s.locked(func() { g.givenKeep, g.trims = keep, g.trims || keep > 0 })
			defer s.disturb(g)()
		}
		s.applyToCities(&catalogv1.GroupValues{Keep: proto.Uint32(uint32(keep))}, allow)
	}}
}

func citiesRequest(values *catalogv1.GroupValues, allowRemovals bool) *adminv1.SetGroupConfigsRequest {
	return &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{AllowRemovals: allowRemovals,
		Configs: []*catalogv1.GroupConfig{{Name: "cities", Groups: []string{"hq/*/*"}, Values: values}}}}
}

func (s *sim) applyToCities(values *catalogv1.GroupValues, allowRemovals bool) {
	s.locked(func() { s.givenKeeps = append(s.givenKeeps, int(values.GetKeep())) })
	s.until("the settings of the cities are stored", func() error {
		_, err := ask(s.hq(), (*process).SetGroupConfigs, citiesRequest(values, allowRemovals))
		return err
	})
}

// awaitDemand waits until those of the sites that subscribe to a secret have it, and the others have no such record.
func (s *sim) awaitDemand(f *ref, sites []*site) {
	for _, t := range sites {
		s.until(t.name+" has the records that it subscribes to", func() error {
			secrets, err := t.secrets()
			s.mu.Lock()
			defer s.mu.Unlock()
			if !t.group.demands(f.repo) {
				return errors.Join(err, unless(len(secrets) == 0, "it has %v", secrets))
			}
			return unless(slices.Contains(secrets, f.name) && (t.registry == nil || t.shows(f) != ""), "it lacks %s", f)
		})
	}
}

// purge pushes an image and removes it for good, perhaps while sites still fetch it.
func purge(s *sim, r *rand.Rand) action {
	after := pick(r, 0, between(r, 0, 20*time.Second))
	return s.onRef(r, "push to %s, and purge that after "+after.String(), func(f *ref) {
		img := s.newImage(r, f, layerSize(r))
		s.pushOrPublish(r, f, img)
		s.sleep(after)
		s.purge(f, img)
		s.background.Go(func() { s.watchPurge(f, img) })
	})
}

func (s *sim) purge(f *ref, img *image) {
	s.expect(f, "", s.groups...)
	s.locked(func() { img.purged = true })
	s.until("purge "+f.name, func() error {
		_, err := ask(s.hq(), (*process).Purge, &adminv1.PurgeRequest{Ref: f.name})
		return err
	})
	s.settle(f)
}

// checkPurged returns an error if the registry still has the manifest of a purged image. s.mu is held.
func (t *site) checkPurged() error {
	var left []string
	for digest, img := range t.s.images {
		if img.purged && t.group.demands(img.repo) && t.holds(img) {
			left = append(left, short(digest))
		}
	}
	return unless(left == nil, "%s still has the purged images %s", t.name, strings.Join(left, ", "))
}
