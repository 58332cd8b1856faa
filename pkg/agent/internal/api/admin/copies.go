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

// copyCount counts the registries that have an image. A publish is complete only when there are as many copies
// as the setting publish.copies requires.
//
// Normally, only registries of headquarters count as copies. If the caller skips offline sites and too few
// registries are online, groups below supply the missing copies. Headquarters gets the image back from such a
// group if it loses its own copies. So a group counts only if it keeps the whole image: it takes all platforms,
// and does not remove the image for newer ones.
//
// For example, if publish.copies is 2 and one of two registries is offline, "publish --wait --skip-offline"
// waits for the other registry and for one group below.
type copyCount struct {
	configured  int  // the value of publish.copies
	skipOffline bool // whether the caller skips offline sites

	// These fields count the registries of headquarters. Members that share a storage count as one registry.
	registries int      // the number of registries that can have the image
	delivered  int      // the number of registries that have the image
	offline    []string // one site for each registry that is offline and lacks the image

	// These fields count the groups below headquarters.
	candidates  int      // the number of groups that keep the whole image, or may do so
	copiesBelow []string // the sites that count as copies
}

// countCopies counts the copies of an image, given the status of its ref at every site.
func (s *PublishHandlers) countCopies(refStatus *adminv1.WhereResponse, skipOffline bool) copyCount {
	count := copyCount{configured: int(s.Node.Catalog().Settings().GetPublish().GetCopies()), skipOffline: skipOffline}

	// Separate the sites below from the members of headquarters, and group the members by their storage.
	byStorage := map[string][]*adminv1.SiteRef{}
	var below []*adminv1.SiteRef
	for _, site := range refStatus.GetSites() {
		switch {
		case states.Of(site) == states.Unsubscribed:
			// The site never gets the image.
		case site.GetGroup() != s.Config.Group:
			below = append(below, site)
		case !memberCanHaveImage(site, refStatus.GetDigest()):
			// The member can't provide a copy.
		case s.Desired.ProbablySharesWith(site.GetSite()):
			// The member seems to use this agent's storage, so it is no further copy.
		default:
			storage := s.storageOfMember(site)
			byStorage[storage] = append(byStorage[storage], site)
		}
	}

	for _, storage := range slices.Sorted(maps.Keys(byStorage)) {
		count.addRegistry(byStorage[storage])
	}
	count.addBelow(below, refStatus.GetDigest())
	return count
}

// memberCanHaveImage reports whether a member of headquarters has an image, or may still get it by itself.
func memberCanHaveImage(site *adminv1.SiteRef, digest string) bool {
	state := states.Of(site)
	if state == states.Held && site.GetDigest() == digest {
		return true // At the start of a rollout, a site that is held back may already serve the image.
	}
	// A site that is left alone does not work on the ref until a person or a rollout acts.
	return !state.IsLeftAlone()
}

// storageOfMember returns the storage under which a member of headquarters counts.
func (s *PublishHandlers) storageOfMember(site *adminv1.SiteRef) string {
	// A stand-in is another member that reports for the site, because both use one registry. This agent may not
	// know yet that the two share a storage, so it uses that of the stand-in.
	return s.Desired.Storage(cmp.Or(site.GetStandIn(), site.GetSite()))
}

// addRegistry counts one registry of headquarters, given the status of all members that use it.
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

// addBelow counts the sites below headquarters. It must be called after all registries of headquarters have
// been added. Each group counts only once, since its members may share a storage.
func (c *copyCount) addBelow(sites []*adminv1.SiteRef, digest string) {
	candidates := map[string]bool{}
	counted := map[string]bool{}
	for _, site := range sites {
		if !mayBecomeCopy(site, digest) {
			continue
		}
		group := site.GetGroup()
		candidates[group] = true

		isCopy := site.GetKeepsWhole() && !site.GetOffline() && states.Of(site).HasContent()
		isNeeded := c.skipOffline && len(c.copiesBelow) < c.neededBelow()
		if isCopy && isNeeded && !counted[group] {
			counted[group] = true
			c.copiesBelow = append(c.copiesBelow, site.GetSite())
		}
	}
	c.candidates = len(candidates)
}

// mayBecomeCopy reports whether a site below headquarters keeps the whole image, or may do so.
func mayBecomeCopy(site *adminv1.SiteRef, digest string) bool {
	// KeepsWhole is nil while the answer is unknown, and the site then remains a candidate.
	if site.KeepsWhole != nil && !site.GetKeepsWhole() {
		return false
	}

	state := states.Of(site)
	if state == states.Held && site.GetHeld() == digest {
		return true // A rollout still holds the image back, but the site already fetches its content.
	}
	return !state.IsLeftAlone()
}

// total returns the number of copies that exist, at headquarters and below.
func (c copyCount) total() int { return c.delivered + len(c.copiesBelow) }

// wanted returns the number of copies to wait for. It never exceeds the number of registries at headquarters.
func (c copyCount) wanted() int { return min(c.configured, c.registries) }

// neededBelow returns how many copies headquarters can't make, because registries are offline.
func (c copyCount) neededBelow() int {
	available := c.registries - len(c.offline)
	if available >= c.wanted() {
		return 0
	}
	return c.wanted() - available
}

// canReplaceOffline reports whether enough groups below can stand in for the offline registries.
func (c copyCount) canReplaceOffline() bool { return c.candidates >= c.neededBelow() }

// describeTooFewRegistries returns a note for the user if headquarters has fewer registries than
// publish.copies, or else "". shared is true if members share a storage.
func (c copyCount) describeTooFewRegistries(shared bool) string {
	if c.registries >= c.configured {
		return ""
	}
	if c.registries > 0 && c.configured <= config.DefaultCopies {
		return "" // A single registry is a normal setup, unless somebody has raised the setting.
	}

	note := fmt.Sprintf("publish.copies is %d, but headquarters has %s that can have it", c.configured,
		phrase.Count(c.registries, "registry", "registries"))
	if shared {
		note += ", those that share a storage counted once"
	}
	return note
}

// describeOfflineWait returns a note that explains what the command waits for while a copy is missing because
// a registry is offline. It returns "" if there is nothing to explain.
func (c copyCount) describeOfflineWait() string {
	if len(c.copiesBelow) == c.neededBelow() {
		// No copy is missing because of an offline registry.
		return ""
	}

	if c.canReplaceOffline() {
		if c.skipOffline {
			return c.describeOfflineRegistries() + ", so the command waits until a site below keeps the whole image"
		}
		return c.describeOfflineRegistries() + ": with --wait --skip-offline, a site below counts in its place"
	}

	if c.skipOffline {
		return "" // checkPossible ends the command with an error.
	}
	return c.describeImpossible()
}

// checkPossible returns an error if the caller skips offline sites, but the required number of copies can't be
// reached without them.
func (c copyCount) checkPossible() error {
	if !c.skipOffline || c.canReplaceOffline() {
		return nil
	}
	return status.Error(codes.FailedPrecondition, c.describeImpossible())
}

// describeOfflineRegistries returns the common beginning of the messages about offline registries.
func (c copyCount) describeOfflineRegistries() string {
	return fmt.Sprintf("publish.copies is %d, and a registry of headquarters is offline (%s)", c.configured,
		strings.Join(c.offline, ", "))
}

// describeImpossible explains that no site below can replace an offline registry, and what the user can do.
func (c copyCount) describeImpossible() string {
	return c.describeOfflineRegistries() + ", but no site below can keep the whole image in its place; start that registry, or " +
		"use --wait --skip-offline with a group that subscribes without keep and platforms, or lower publish.copies " +
		"at the members of headquarters and restart them"
}
