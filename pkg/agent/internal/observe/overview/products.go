package overview

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the rows of the board that come from release files. Only headquarters has these.

// maxProductRollouts is the number of rollouts of release files that are cached.
const maxProductRollouts = 5000

// productRollout says which images the rollout of a release file has, and where it has brought them.
type productRollout struct {
	// version and phase are those that the rollout had when it was read.
	version uint64
	phase   string

	images []taggedImage

	// isForAll means that all groups have the release, also those that have joined later.
	isForAll bool
	// given has the groups that have the release, and rolledBack those that had it.
	given, rolledBack map[string]bool
}

func newProductRollout(r *catalogv1.Rollout) *productRollout {
	p := &productRollout{
		version:    r.GetVersion(),
		phase:      r.GetPhase(),
		given:      map[string]bool{},
		rolledBack: map[string]bool{},
	}
	for _, item := range slices.Concat(r.GetItems(), r.GetUnchanged()) {
		ref := catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
		p.images = append(p.images, taggedImage{ref, item.GetTarget().GetDigest()})
	}

	// A rollout that changes nothing has no groups.
	coversAll := r.GetPlan().GetAllGroups() || len(r.GetGroups()) == 0
	p.isForAll = coversAll && r.GetPhase() == catalog.RolloutSucceeded
	if p.isForAll {
		return p
	}

	for _, g := range r.GetGroups() {
		switch {
		case g.GetPhase() == catalog.GroupRollingBack || g.GetPhase() == catalog.GroupRolledBack:
			p.rolledBack[g.GetGroup()] = true
		case g.GetReleased() != nil || g.GetPhase() == catalog.GroupSucceeded:
			p.given[g.GetGroup()] = true
		}
	}
	return p
}

// gives reports whether a group has the release.
func (p *productRollout) gives(group string) bool { return p.isForAll || p.given[group] }

// productRolloutOf returns the rollout of a release file, or nil if the catalog no longer has it. An archived
// rollout must be unpacked, so the result is cached.
func (o *Overview) productRolloutOf(snap *catalog.Snapshot, released *catalogv1.Released) *productRollout {
	id := released.GetRollout()
	if cached, ok := o.productRollouts.Get(id); ok {
		// An archived rollout no longer changes, but it may have ended since it was read.
		isCurrent := cached.phase == released.GetPhase()
		if r := snap.Rollout(id); r != nil {
			isCurrent = cached.version == r.GetVersion()
		}
		if isCurrent {
			return cached
		}
	}

	r, err := snap.FindRollout(id)
	if err != nil || r == nil {
		return nil // "rollout status" reports an archive that can't be read.
	}

	p := newProductRollout(r)
	o.productRollouts.Add(id, p)
	return p
}

// product collects the versions of a product, from the newest to the oldest.
type product struct {
	*application
	// hasNewer has the groups that were given one of the versions so far. allHaveNewer stands for all groups.
	hasNewer     map[string]bool
	allHaveNewer bool
}

// isReplacedEverywhere reports whether a rollout has reached some groups, and all of them have a newer version.
func (p *product) isReplacedEverywhere(r *productRollout) bool {
	if r.isForAll {
		return p.allHaveNewer
	}
	for group := range r.given {
		if !p.allHaveNewer && !p.hasNewer[group] {
			return false
		}
	}
	return len(r.given) > 0
}

// add appends an older version.
func (p *product) add(name string, r *productRollout) {
	p.versions = append(p.versions, &version{name: name, images: r.images, rollout: r})
	p.allHaveNewer = p.allHaveNewer || r.isForAll
	for group := range r.given {
		p.hasNewer[group] = true
	}
}

// products returns an application for each name in the applied release files. isInProduct has the images of their
// versions, except for the versions that were replaced everywhere.
func (o *Overview) products(snap *catalog.Snapshot) (all []*application, isInProduct map[taggedImage]bool) {
	isServed := func(image taggedImage) bool {
		rec, _ := snap.Get(image.ref)
		return isServedAnywhere(rec)
	}

	isInProduct = map[taggedImage]bool{}
	byName := map[string]*product{}
	for _, released := range slices.Backward(snap.AllReleased()) {
		name := released.GetRelease().GetName()
		if byName[name] == nil {
			byName[name] = &product{application: &application{name: name}, hasNewer: map[string]bool{}}
		}
		p := byName[name]

		isOld := len(p.versions) >= maxVersions
		if isOld && p.allHaveNewer {
			continue
		}
		r := o.productRolloutOf(snap, released)
		if r == nil || !slices.ContainsFunc(r.images, isServed) {
			continue
		}

		// An old version stays while it is the newest one of some group.
		isReplaced := p.isReplacedEverywhere(r)
		isNowhere := !r.isForAll && len(r.given) == 0
		if isOld && (isReplaced || isNowhere) {
			continue
		}

		if len(p.versions) == 0 {
			all = append(all, p.application)
		}
		p.add(released.GetRelease().GetVersion(), r)
		if !isReplaced {
			for _, image := range r.images {
				isInProduct[image] = true
			}
		}
	}
	return all, isInProduct
}
