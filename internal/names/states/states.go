// Package states declares the states of refs and of sites, as agents report them and commands display them.
// Messages and documents carry a state as a string, so a newer agent may send a state that is not listed here.
//
// The agent's package status decides which state a ref has at a site.
package states

import (
	"cmp"
	"slices"
)

// Ref is the state of a ref at a site. A ref is a repository with a tag, and its record in the catalog says
// which image the tag should have.
type Ref string

// A site reports these states of the refs that are pending there.
const (
	// Waiting means that the tag is not delivered yet, and that no worker is delivering it now.
	Waiting Ref = "waiting"
	// Delivering means that a worker is writing the content or the tag to the registry.
	Delivering Ref = "delivering"
	// Failed means that the last attempt has failed. The agent tries again.
	Failed Ref = "failed"
	// Held means that a rollout, a freeze or an approval keeps the tag as it is for now.
	Held Ref = "held"
	// Drifted means that somebody has changed the tag at the site, and that the settings ask only for a
	// report.
	Drifted Ref = "drifted"
	// Accepted means that the tag differs from its record, and that this is allowed.
	Accepted Ref = "accepted"
	// Unpublished means that a registry of headquarters has a change that the catalog lacks.
	Unpublished Ref = "unpublished"
)

// No site reports these states. They are derived from the catalog, and from the absence of a ref in a report.
const (
	// Delivered means that a client that may pull at the site gets the whole image, with its signatures. For a
	// deletion, it means that the tag is gone.
	Delivered Ref = "delivered"
	// Unsubscribed means that the site's group does not subscribe to the ref.
	Unsubscribed Ref = "unsubscribed"
	// Expired means that headquarters has deleted the tag, so the site need not have it.
	Expired Ref = "expired"
	// Unknown means that the site's report does not show which image the tag has.
	Unknown Ref = "unknown"
	// NoRegistry is the state of every ref at a witness, which is a member without a registry.
	NoRegistry Ref = "witness"
)

// FailedAttempts is how many attempts in a row must fail at a site before others stop waiting for the ref
// there. A restart of the registry causes fewer failed attempts, and must not count as a failure.
const FailedAttempts = 5

// Message is a protobuf message with a state.
type Message interface{ GetState() string }

// Of returns the state in a message about a ref.
func Of(m Message) Ref { return Ref(m.GetState()) }

// Is reports whether s is one of the given states.
func (s Ref) Is(candidates ...Ref) bool { return slices.Contains(candidates, s) }

// HasContent reports whether the site has the image, so that others can get it from there.
func (s Ref) HasContent() bool { return s.Is(Delivered, Held) }

// IsLeftAlone reports whether the ref is not delivered, and the site does not work on it until a person or a
// rollout acts.
func (s Ref) IsLeftAlone() bool { return s.Is(Held, Drifted, Accepted, Unpublished, Expired) }

// IsMissing reports whether a site subscribes to a ref that is not delivered there. This need not be a fault:
// it is also true for Expired and NoRegistry.
func (s Ref) IsMissing() bool { return !s.Is(Delivered, Unsubscribed) }

// Count counts the sites that subscribe to a ref, by the state of the ref. All commands that wait for a ref
// use it.
type Count struct {
	Sites     int // all sites that subscribe to the ref
	Delivered int
	Failed    int
	// Left is short for "left alone". It counts the sites for whose state IsLeftAlone is true.
	Left int
}

// Add counts a site at which the ref has the state s.
func (c *Count) Add(s Ref) {
	switch {
	case s == Unsubscribed:
		return
	case s == Delivered:
		c.Delivered++
	case s == Failed:
		c.Failed++
	case s.IsLeftAlone():
		c.Left++
	}
	c.Sites++
}

// HasEnded reports whether no site will make more progress by itself, because each site has the ref or leaves it
// alone. A failed site has not ended, since its agent tries again.
func (c Count) HasEnded() bool { return c.Delivered+c.Left >= c.Sites }

// IsComplete reports whether the ref is delivered everywhere.
func (c Count) IsComplete() bool { return c.Delivered >= c.Sites }

// Site is the state of a site as a whole, or of a group.
type Site string

// The states of sites, from good to bad. docs/reference/causes.md describes them.
const (
	Witness     Site = "witness"
	Synced      Site = "synced"
	Syncing     Site = "syncing"
	Behind      Site = "behind"
	SiteUnknown Site = "unknown"
	Degraded    Site = "degraded"
	Conflict    Site = "conflict"
	Unreachable Site = "unreachable"
)

var bySeverity = []Site{Witness, Synced, Syncing, Behind, SiteUnknown, Degraded, Conflict, Unreachable}

// OfSite returns the state in a message about a site or a group. It returns SiteUnknown if no state was
// reported.
func OfSite(m Message) Site { return cmp.Or(Site(m.GetState()), SiteUnknown) }

// IsWorseThan reports whether s is worse than other. A group has the state of its worst site. A state that this
// version does not know is never worse.
func (s Site) IsWorseThan(other Site) bool {
	return s.rank() > other.rank()
}

// rank returns the index of s in bySeverity. A state that is not listed there ranks like the best state.
func (s Site) rank() int { return max(slices.Index(bySeverity, s), 0) }

// IsSilent reports whether there is no contact with the site now.
func (s Site) IsSilent() bool { return s == Unreachable || s == SiteUnknown || s == "" }

// The states of a purge at a site. A purge removes an image from all sites for good. Package view exports
// these states, and describes each of them.
const (
	Purged        = "purged"
	PurgeAwaitsGC = "awaiting-gc"
	PurgeWaits    = "waiting"
	PurgeKept     = "kept"
	PurgeRefused  = "refused"
	PurgeTooOld   = "too-old"
)
