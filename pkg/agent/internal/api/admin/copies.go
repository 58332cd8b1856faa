package admin

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
)

// copyCount compares the registries that have an image with publish.copies.
//
// Copies are at headquarters. If the caller skips offline sites, one group below may take the place of each offline
// registry that is needed. Headquarters gets the image back from there if it loses its own copies.
type copyCount struct {
	configured  int // publish.copies
	skipOffline bool

	// At headquarters, members that share a storage count as one registry.
	registries int      // that can have the image
	delivered  int      // that have it
	offline    []string // the sites of those that lack it and are offline, one for each registry

	candidates  int      // groups below that keep the whole image, or may do so
	copiesBelow []string // the sites below that count as copies
}

// countCopies counts the copies in the status of a ref.
func (s *PublishHandlers) countCopies(where *adminv1.WhereResponse, skipOffline bool) copyCount {
	count := copyCount{configured: int(s.Node.Catalog().Settings().GetPublish().GetCopies()), skipOffline: skipOffline}
	byStorage := map[string][]*adminv1.SiteRef{}
	var below []*adminv1.SiteRef
	for _, site := range where.GetSites() {
		state := states.Of(site)
		servesImage := state == states.Held && site.GetDigest() == where.GetDigest() // it holds the image of a rollout that has just begun
		canHaveImage := servesImage || !state.Left()
		switch {
		case state == states.Unsubscribed:
		case site.GetGroup() != s.Config.Group:
			below = append(below, site)
		case canHaveImage && !s.Desired.ProbablySharesWith(site.GetSite()):
			// A stand-in's report is about its own storage, also if this member does not know yet that the two share.
			reporter := cmp.Or(site.GetStandIn(), site.GetSite())
			storage := s.Desired.Storage(reporter)
			byStorage[storage] = append(byStorage[storage], site)
		}
	}
	for _, storage := range slices.Sorted(maps.Keys(byStorage)) {
		count.addRegistry(byStorage[storage])
	}
	count.addBelow(below, where.GetDigest())
	return count
}

// addRegistry counts a registry of headquarters by the members that use it.
func (c *copyCount) addRegistry(members []*adminv1.SiteRef) {
	hasImage := func(s *adminv1.SiteRef) bool { return states.Of(s).HasContent() }
	isOnline := func(s *adminv1.SiteRef) bool { return !s.GetOffline() }
	c.registries++
	if slices.ContainsFunc(members, hasImage) {
		c.delivered++
	} else if !slices.ContainsFunc(members, isOnline) {
		c.offline = append(c.offline, members[0].GetSite())
	}
}

// addBelow counts the sites below headquarters, after all its own registries. A group counts once, since its members
// may share a storage.
func (c *copyCount) addBelow(sites []*adminv1.SiteRef, digest string) {
	candidates := map[string]bool{}
	counted := map[string]bool{}
	for _, site := range sites {
		state := states.Of(site)
		group := site.GetGroup()
		isStaged := state == states.Held && site.GetHeld() == digest
		keepsOnlyPart := site.KeepsWhole != nil && !site.GetKeepsWhole()
		if keepsOnlyPart || state.Left() && !isStaged {
			continue
		}
		candidates[group] = true
		isCopy := site.GetKeepsWhole() && !site.GetOffline() && state.HasContent()
		isNeeded := c.skipOffline && len(c.copiesBelow) < c.neededBelow()
		if isCopy && isNeeded && !counted[group] {
			counted[group] = true
			c.copiesBelow = append(c.copiesBelow, site.GetSite())
		}
	}
	c.candidates = len(candidates)
}

func (c copyCount) total() int  { return c.delivered + len(c.copiesBelow) }
func (c copyCount) wanted() int { return min(c.configured, c.registries) }

// neededBelow returns how many copies headquarters can't make, because registries are offline.
func (c copyCount) neededBelow() int { return max(0, c.wanted()-(c.registries-len(c.offline))) }

func (c copyCount) canReplaceOffline() bool { return c.candidates >= c.neededBelow() }

// describeLimit says so if headquarters has too few registries. With the default, one is a normal setup.
func (c copyCount) describeLimit(shared bool) string {
	isNormal := c.configured <= config.DefaultCopies && c.registries > 0
	if c.registries >= c.configured || isNormal {
		return ""
	}
	note := fmt.Sprintf("publish.copies is %d, but headquarters has %s that can have it", c.configured,
		phrase.Count(c.registries, "registry", "registries"))
	if shared {
		note += ", those that share a storage counted once"
	}
	return note
}

// describeOfflineWait says what the command waits for while a copy is missing because of an offline registry.
func (c copyCount) describeOfflineWait() string {
	switch {
	case len(c.copiesBelow) == c.neededBelow():
		return ""
	case c.skipOffline && c.canReplaceOffline():
		return c.describeOfflineRegistries() + ", so the command waits until a site below keeps the whole image"
	case c.skipOffline:
		return "" // checkPossible ends the command
	case c.canReplaceOffline():
		return c.describeOfflineRegistries() + ": with --wait --skip-offline, a site below counts in its place"
	}
	return c.describeImpossible()
}

// checkPossible returns an error if the caller does not wait for offline sites, and the copies need one of them.
func (c copyCount) checkPossible() error {
	if !c.skipOffline || c.canReplaceOffline() {
		return nil
	}
	return status.Error(codes.FailedPrecondition, c.describeImpossible())
}

func (c copyCount) describeOfflineRegistries() string {
	return fmt.Sprintf("publish.copies is %d, and a registry of headquarters is offline (%s)", c.configured,
		strings.Join(c.offline, ", "))
}

func (c copyCount) describeImpossible() string {
	return c.describeOfflineRegistries() + ", but no site below can keep the whole image in its place; start that registry, or " +
		"use --wait --skip-offline with a group that subscribes without keep and platforms, or lower publish.copies " +
		"at the members of headquarters and restart them"
}
