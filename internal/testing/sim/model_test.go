package sim

import (
	"math"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const pinPrefix = "fanout-pin."

// ref is what clients have ordered for a tag, and how far each site has followed.
type ref struct {
	name, repo, tag string

	// orders are the open ones, and ordered is when the last one was opened.
	orders  []*order
	ordered time.Time
	// rollouts are all that were ever ordered for the tag.
	rollouts []*rollout
	// pushing has the digest that a client is pushing to each registry.
	pushing map[siteRegistry]string
	// deletedByRetention is set once a registry of headquarters has deleted the tag.
	deletedByRetention bool
	// changes grows with each order and each revision.
	changes int

	// record is the last revision in headquarters' catalog, or nil.
	record *catalogv1.Record
	// values has for each group the digests that it may show, in their order. It must end with the last one. An
	// empty digest means no tag, and is the first value. times and revisions have the start of each value.
	values    map[*group][]string
	times     map[*group][]time.Time
	revisions map[*group][]uint64
	expired   map[*group]bool
	// undoable is the image that an undo must bring back, if any.
	undoable string
	// liveFrom is the revision from which the tag is a promoted channel or version; 0 if it is none.
	liveFrom uint64
	// restored is set from the loss of headquarters until the next order, or the end of the recovery. Answers may change its
	// record meanwhile.
	restored bool
	// onlyAtHeadquarters is set if headquarters was lost while no other group got the tag. Only the backup knows it
	// then. It ends with the next order.
	onlyAtHeadquarters bool
	// survives has the index of the value that each group's province knew then. knownBy are the provinces with the last record.
	survives map[*group]int
	knownBy  []*group
	// awaitsChoice is set while a restored record lacks the value of some group, until the admin's choice has reached that group.
	awaitsChoice bool
	// ownChoices are the images that a restored record may give to headquarters, until somebody has chosen one.
	ownChoices []string
	// implied has the values that a restore may conclude from another province's record: see impliedValues.
	implied map[*group]string

	// reached is the index of the earliest value that each site may still show.
	reached map[*site]int
	// pushedOver has the number of values that are older than an unpublished push at a site.
	pushedOver map[*site]int
	// shown has the digests that each site has ever shown.
	shown map[*site][]string
	// lost has the sites at which a fault has removed the tag, until the agent puts it again.
	lost map[*site]bool
	// lapsed has the digest that retention has deleted at each site of headquarters, and that may stay deleted there.
	lapsed map[*site]string
	// countsUntil is until when each site may count the tag for subscribe.keep, after a person or a fault has removed it.
	countsUntil map[*site]time.Time
}

// ref returns the model of a tag, given as REPOSITORY:TAG.
func (s *sim) ref(name string) *ref {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refLocked(name)
}

func (s *sim) refLocked(name string) *ref {
	if f := s.refs[name]; f != nil {
		return f
	}
	f := &ref{
		name: name, pushing: map[siteRegistry]string{},
		values: map[*group][]string{}, times: map[*group][]time.Time{}, revisions: map[*group][]uint64{},
		expired: map[*group]bool{},
		reached: map[*site]int{}, pushedOver: map[*site]int{}, shown: map[*site][]string{}, lost: map[*site]bool{},
		lapsed: map[*site]string{}, countsUntil: map[*site]time.Time{},
	}
	f.repo, f.tag, _ = strings.Cut(name, ":")
	for _, g := range s.groups {
		f.values[g], f.times[g] = []string{""}, []time.Time{{}}
		f.revisions[g] = []uint64{0}
	}
	s.refs[name], s.refList = f, append(s.refList, f)
	return f
}

// allRefs returns the refs, the oldest first. The result is read only. s.mu is held.
func (s *sim) allRefs() []*ref { return s.refList }

// last returns what a group must show in the end. s.mu is held.
func (f *ref) last(g *group) string { return f.values[g][len(f.values[g])-1] }

// lostRevision stands for the revision of a value to which the loss of headquarters returns a group.
const lostRevision = math.MaxUint64

// give adds the next value of a group. s.mu is held.
func (f *ref) give(g *group, digest string, revision uint64) {
	f.values[g] = append(f.values[g], digest)
	f.times[g] = append(f.times[g], time.Now())
	f.revisions[g] = append(f.revisions[g], revision)
}

// indexAt returns the index of the value that a group had at a revision of the first headquarters. s.mu is held.
func (f *ref) indexAt(g *group, revision uint64) int {
	next := slices.IndexFunc(f.revisions[g], func(start uint64) bool { return start > revision })
	if next < 0 {
		return len(f.values[g]) - 1
	}
	return next - 1
}

// valueAt returns the value at indexAt. s.mu is held.
func (f *ref) valueAt(g *group, revision uint64) string { return f.values[g][f.indexAt(g, revision)] }

// current returns what headquarters must show in the end.
func (s *sim) current(f *ref) (digest string) {
	s.locked(func() { digest = f.last(s.hq()) })
	return digest
}

// wantedSince reports whether a digest has been a group's last value at any moment after a time. s.mu is held.
func (f *ref) wantedSince(g *group, digest string, since time.Time) bool {
	for i, value := range slices.Backward(f.values[g]) {
		if value == digest {
			return true
		}
		if !f.times[g][i].After(since) {
			break
		}
	}
	return false
}

// isUntouchedSince reports whether headquarters has had the tag's last value since a time, and nobody is changing it.
// s.mu is held.
func (f *ref) isUntouchedSince(hq *group, since time.Time) bool {
	moved := f.times[hq][len(f.times[hq])-1]
	return moved.Before(since) && f.ordered.Before(since) && !f.isChanging() && len(f.lapsed) == 0 && !f.expired[hq]
}

func (f *ref) isChanging() bool {
	return len(f.orders) > 0 || f.restored || f.awaitsChoice
}

func (f *ref) isVersion() bool { return strings.HasPrefix(f.tag, versionPrefix) }

// argument returns the name by which a person gives the ref to a command.
func (f *ref) argument() string {
	if hex, ok := strings.CutPrefix(f.tag, pinPrefix); ok {
		return f.repo + "@sha256:" + hex
	}
	return f.name
}

// lastMove returns the value to which the tag has last moved at the site. s.mu is held.
func (t *site) lastMove(f *ref) string {
	if shown := f.shown[t]; len(shown) > 0 {
		return shown[len(shown)-1]
	}
	return ""
}

// isCurrent reports whether a registry has nothing left to do for a tag. s.mu is held.
func (t *site) isCurrent(f *ref) bool { return t.shows(f) == f.last(t.group) || t.mayLack(f) }

// mayLack reports whether the tag has expired, or retention has deleted it at this site. s.mu is held.
func (t *site) mayLack(f *ref) bool {
	return f.expired[t.group] || t.shows(f) == "" && f.lapsed[t] == f.last(t.group)
}

func (t *site) shows(f *ref) string { return t.registry.Tag(f.repo, f.tag) }

func (f *ref) String() string { return f.name }

func (f *ref) isPin() bool { return strings.HasPrefix(f.tag, pinPrefix) }

// mayLeaveOut reports whether subscribe.keep can apply to a tag at the site. s.mu is held.
func (t *site) mayLeaveOut(f *ref) bool {
	return t.group.trims && !f.isPin() && !t.s.isLive(f, t.group)
}

// mustShow reports whether it is wrong that the site does not show a ref's last value. s.mu is held.
func (t *site) mustShow(f *ref) bool {
	s, g := t.s, t.group
	switch {
	case !g.demands(f.repo):
	case s.excused(demandChanges, g.wavers && isSecret(f.repo)):
	case s.excused(onlyInBackup, f.onlyAtHeadquarters):
	case s.excused(expiredTag, t.mayLack(f)):
	case s.excused(trimmedTag, t.shows(f) == "" && t.mayLeaveOut(f)):
	case t.strays(f):
	default:
		return true
	}
	return false
}

// mayNotKnow reports whether the site may be unaware that a city needs a ref. s.mu is held.
func (t *site) mayNotKnow(f *ref) bool { return t.s.excused(forgottenCity, t.group.mayNotKnow(f.repo)) }

// mayRemove reports whether a newer tag may have taken the place of a ref in subscribe.keep. The site is then synced
// before it has removed the tag. s.mu is held.
func (t *site) mayRemove(f *ref) bool {
	return t.mayLeaveOut(f) && f.last(t.group) != "" && slices.ContainsFunc(t.s.allRefs(), func(other *ref) bool {
		return other.repo == f.repo && !other.isPin() && other != f
	})
}

// strays reports whether subscribe.keep may leave a tag as it is, because the agent can't know that it has put it.
// s.mu is held.
func (t *site) strays(f *ref) bool {
	return t.s.excused(forgottenTag, t.mayLeaveOut(f) && f.last(t.group) != "" && t.hasForgotten(f))
}

// hasForgotten reports whether a tag has not moved since an agent of the registry lost its data. s.mu is held.
func (t *site) hasForgotten(f *ref) bool {
	forgot := func(user *site) bool { return t.shows(f) != "" && user.tagsAtLoss[f.name] == t.shows(f) }
	return slices.ContainsFunc(t.registryUsers(), forgot)
}
