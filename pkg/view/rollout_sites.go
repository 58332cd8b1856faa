package view

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// RolloutSite is the state of one ref at one site. The code calls it a line, because it is one line in the
// table of sites in the audit report.
//
// A line describes what this rollout did, even if the tag has changed since. For this purpose, the rollout
// stores a receipt for each site. The receipt has the time at which the site got the release, or was rolled
// back.
//
// siteLineOf makes a line, either from what the rollout has stored (storedSiteLine), or from the site's current
// state.
type RolloutSite struct {
	Site  string `json:"site"`
	Group string `json:"group"`
	Ref   string `json:"ref"`
	State string `json:"state"`
	// Digest is the image that the site has in that state, and Want is the image that it should have.
	Digest string `json:"digest"`
	Want   string `json:"want"`
	// Time is when the site reached the state. If that is not known for a delivered ref, it is when the site's
	// group was complete.
	Time   *time.Time `json:"time"`
	Reason string     `json:"reason"`
	// Got is when the site got the release. It is set only if the site has been rolled back since.
	Got *time.Time `json:"got,omitempty"`
	// Version is the version of Digest, such as "2.5.0". It is taken from another tag of the same image, and
	// is empty if it is not known.
	Version string `json:"version,omitempty"`
}

// siteLineOf returns the line for one ref at one site. It prefers the outcome that the rollout has stored,
// because the tag may have changed since. Otherwise it uses the site's current state.
//
// refIndex is an index into the refs of the site. These are in the order of summary.Refs, followed by
// summary.Unchanged.
func siteLineOf(
	rollout *catalogv1.Rollout, summary RolloutSummary, site *adminv1.RolloutSite, refIndex int,
) RolloutSite {
	current := site.GetRefs()[refIndex]
	if line, ok := storedSiteLine(rollout, site, refIndex); ok {
		// The rollout stores no versions, so the site's current version is used if it belongs to the same
		// image.
		if line.Digest != "" && line.Digest == current.GetDigest() {
			line.Version = current.GetVersion()
		}
		return line
	}

	line := RolloutSite{
		Site:    site.GetSite(),
		Group:   site.GetGroup(),
		State:   current.GetState(),
		Digest:  current.GetDigest(),
		Want:    current.GetWant(),
		Time:    timeOrNil(current.GetSince()),
		Reason:  current.GetReason(),
		Version: current.GetVersion(),
	}
	if refs := slices.Concat(summary.Refs, summary.Unchanged); refIndex < len(refs) {
		line.Ref = refs[refIndex].Ref
	}
	if line.Time == nil && states.Ref(line.State) == states.Delivered {
		line.Time = servedSince(rollout, site.GetGroup(), refIndex, line.Digest)
	}
	return line
}

// servedSince estimates when the sites of a group began to serve a digest for the ref at refIndex. If the
// rollout or its rollback brought the digest, the estimate is the time at which the group completed that step.
// Otherwise servedSince returns nil.
func servedSince(rollout *catalogv1.Rollout, group string, refIndex int, digest string) *time.Time {
	for _, g := range rollout.GetGroups() {
		if g.GetGroup() != group || !movesRef(rollout, g, refIndex) {
			continue
		}

		gotByRollout := g.GetPhase() == catalog.GroupSucceeded &&
			digest == rollout.GetItems()[refIndex].GetTarget().GetDigest()
		gotByRollback := g.GetPhase() == catalog.GroupRolledBack && digest == g.GetBefore()[refIndex]
		if gotByRollout || gotByRollback {
			return timeOrNil(g.GetSince())
		}
	}
	return nil
}

// movesRef reports whether a rollout changes the ref at refIndex in a group. Such a ref has an entry in the
// rollout's Items, and in the group's Before, which has the digests from before the rollout.
func movesRef(rollout *catalogv1.Rollout, group *catalogv1.RolloutGroup, refIndex int) bool {
	return refIndex < len(rollout.GetItems()) && refIndex < len(group.GetBefore())
}

// supersededSiteLine completes the line for a ref that a later rollout has promoted too. The line describes the
// site as it was before that: "delivered" if this rollout reached the site first, and "skipped" otherwise.
//
// previousDigest is the group's digest before this rollout. receipt is nil if the site has no receipt.
func supersededSiteLine(
	rollout *catalogv1.Rollout, item *catalogv1.RolloutItem, previousDigest string, receipt *catalogv1.RolloutReceipt,
	line RolloutSite,
) RolloutSite {
	laterRolloutID, takeoverTime := catalog.TakenOver(rollout, item)
	deliveryTime := deliveryTimeOf(receipt)
	if isDeliveredBeforeTakeover(deliveryTime, takeoverTime) {
		line.State = string(states.Delivered)
		line.Digest = item.GetTarget().GetDigest()
		line.Want = line.Digest
		line.Time = timeOrNil(deliveryTime)
		line.Reason = "until rollout " + laterRolloutID + " took it over"
		return line
	}

	// No receipt proves that this rollout came first, so the site counts as skipped.
	line.State = catalog.GroupSkipped
	line.Digest = previousDigest
	line.Want = previousDigest
	line.Reason = "rollout " + laterRolloutID + " took it over before it got here"
	if !takeoverTime.IsZero() {
		line.Time = &takeoverTime
	}
	return line
}

// deliveryTimeOf returns when a site got the release, even if it was rolled back since. It returns nil if receipt is
// nil or records no delivery.
func deliveryTimeOf(receipt *catalogv1.RolloutReceipt) *timestamppb.Timestamp {
	if wasRolledBack := receipt.GetBack(); wasRolledBack {
		return receipt.GetGot() // At is the time of the rollback.
	}
	return receipt.GetAt()
}

// isDeliveredBeforeTakeover reports whether a site got the release before a later rollout took the ref over.
func isDeliveredBeforeTakeover(deliveryTime *timestamppb.Timestamp, takeoverTime time.Time) bool {
	if deliveryTime == nil {
		return false // There was no delivery.
	}
	if takeoverTime.IsZero() {
		return true // There was no takeover.
	}

	// Archived receipts have only whole seconds, so a delivery in the second of the takeover proves nothing.
	return deliveryTime.AsTime().Before(takeoverTime.Truncate(time.Second))
}

// receiptSiteLine completes a line with the delivery or the rollback that a receipt records. previousDigest is the
// group's digest before this rollout.
func receiptSiteLine(
	item *catalogv1.RolloutItem, previousDigest string, receipt *catalogv1.RolloutReceipt, line RolloutSite,
) RolloutSite {
	// A rollback leaves a shared ref as it was, so the line of such a ref still describes the delivery.
	isRefRolledBack := receipt.GetBack() && !item.GetShared()
	if isRefRolledBack {
		line.State = catalog.GroupRolledBack
		line.Digest = previousDigest
		line.Want = previousDigest
		line.Time = timeOrNil(receipt.GetAt())
		line.Got = timeOrNil(deliveryTimeOf(receipt))
		return line
	}

	line.State = string(states.Delivered)
	line.Digest = item.GetTarget().GetDigest()
	line.Want = line.Digest
	line.Time = timeOrNil(deliveryTimeOf(receipt))
	return line
}

// storedSiteLine returns the line for one ref at one site from the data that the rollout has stored. If
// useStored is false, the caller must use the site's current state instead.
func storedSiteLine(rollout *catalogv1.Rollout, site *adminv1.RolloutSite, refIndex int) (line RolloutSite, useStored bool) {
	groupIndex := slices.IndexFunc(rollout.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		return g.GetGroup() == site.GetGroup()
	})
	if groupIndex < 0 {
		return RolloutSite{}, false // The site's group is not part of the rollout.
	}
	group := rollout.GetGroups()[groupIndex]
	if !movesRef(rollout, group, refIndex) {
		return RolloutSite{}, false
	}

	item := rollout.GetItems()[refIndex]
	previousDigest := group.GetBefore()[refIndex]
	current := site.GetRefs()[refIndex]
	receipt := findReceipt(group, site.GetSite())
	line = RolloutSite{Site: site.GetSite(), Group: site.GetGroup(), Ref: item.GetRepository() + ":" + item.GetTag()}

	switch {
	case receipt == nil && states.Of(current) == states.Unsubscribed:
		// The rollout does not concern the site. With a receipt, the site has unsubscribed only later, for
		// example because it keeps only newer tags.
		return RolloutSite{}, false
	case isAffectedByLaterRollout(rollout, item, receipt):
		return supersededSiteLine(rollout, item, previousDigest, receipt, line), true
	case receipt != nil:
		line = receiptSiteLine(item, previousDigest, receipt, line)
		return line, isReceiptUsable(rollout, current, line.Digest)
	case sharesOutcomeOfGroup(rollout, group, item, current):
		return groupOutcomeSiteLine(group, item, previousDigest, line), true
	}
	return RolloutSite{}, false
}

// isAffectedByLaterRollout reports whether the line of a site must mention a later rollout that has promoted the
// same ref. receipt is nil if the site has no receipt.
func isAffectedByLaterRollout(
	rollout *catalogv1.Rollout, item *catalogv1.RolloutItem, receipt *catalogv1.RolloutReceipt,
) bool {
	// A ref is shared if the later rollout needs the same image, so the ref still has this rollout's image.
	if item.GetSupersededBy() == "" || item.GetShared() {
		return false
	}

	// The later rollout does not matter to a site that had the release until this rollout ended.
	_, takeoverTime := catalog.TakenOver(rollout, item)
	wasTakenOverWhileRunning := !takeoverTime.IsZero()
	wasRolledBack := receipt.GetBack()
	hadReleaseUntilEnd := receipt != nil && !wasRolledBack && !wasTakenOverWhileRunning
	return !hadReleaseUntilEnd
}

// isReceiptUsable reports whether a site's receipt, according to which the site has digest, should be displayed
// in place of its current state.
func isReceiptUsable(rollout *catalogv1.Rollout, current *adminv1.SiteRef, digest string) bool {
	// A receipt is final once the rollout has ended or the site has unsubscribed.
	state := states.Of(current)
	if catalog.Ended(rollout) || state == states.Unsubscribed {
		return true
	}
	// Until then the tag can change again, so the current state must agree with the receipt.
	return current.GetDigest() == digest && state.Is(states.Delivered, states.Held, states.Accepted)
}

// sharesOutcomeOfGroup reports whether a site without a receipt is described by the outcome of its group. That
// is so if the rollout has ended without completing the group, and the site has stopped trying.
func sharesOutcomeOfGroup(
	rollout *catalogv1.Rollout, group *catalogv1.RolloutGroup, item *catalogv1.RolloutItem, current *adminv1.SiteRef,
) bool {
	if !catalog.Ended(rollout) {
		return false
	}

	switch group.GetPhase() {
	case catalog.GroupSucceeded, catalog.GroupRolledBack:
		// The group is complete. The receipt can be missing because older versions stored none.
		return false
	case catalog.GroupFailed, catalog.GroupRunning:
		stillWantsRelease := current.GetWant() == item.GetTarget().GetDigest()
		return !stillWantsRelease
	}
	return true
}

// groupOutcomeSiteLine completes a line with the outcome of a group that the rollout has not completed.
// previousDigest is the group's digest before this rollout.
func groupOutcomeSiteLine(
	group *catalogv1.RolloutGroup, item *catalogv1.RolloutItem, previousDigest string, line RolloutSite,
) RolloutSite {
	line.State = group.GetPhase()
	line.Time = timeOrNil(group.GetSince())
	line.Reason = group.GetReason()
	line.Digest = previousDigest
	if gotRelease := group.GetAttempts() != 0; gotRelease {
		line.Want = item.GetTarget().GetDigest()
	} else {
		line.Want = previousDigest
	}
	return line
}

// findReceipt returns the receipt that a group has stored for a site, or nil if there is none.
func findReceipt(group *catalogv1.RolloutGroup, site string) *catalogv1.RolloutReceipt {
	for _, receipt := range group.GetReceipts() {
		if receipt.GetSite() == site {
			return receipt
		}
	}
	return nil
}

// linesOfUnknownSites returns the lines for the sites that are no longer known. Such a site has a receipt in
// the rollout, but is missing from sites.
func linesOfUnknownSites(rollout *catalogv1.Rollout, sites []*adminv1.RolloutSite) (out []RolloutSite) {
	if len(sites) == 0 {
		return nil // The response lists no sites at all, so none counts as missing.
	}

	for _, g := range rollout.GetGroups() {
		for _, receipt := range g.GetReceipts() {
			isSameSite := func(s *adminv1.RolloutSite) bool { return s.GetSite() == receipt.GetSite() }
			if slices.ContainsFunc(sites, isSameSite) {
				continue
			}

			// storedSiteLine needs a current state, so give it a site at which all refs are unknown.
			unknownSite := &adminv1.RolloutSite{Site: receipt.GetSite(), Group: g.GetGroup()}
			for range rollout.GetItems() {
				unknownSite.Refs = append(unknownSite.Refs, &adminv1.SiteRef{State: string(states.Unknown)})
			}
			for i := range unknownSite.GetRefs() {
				if line, ok := storedSiteLine(rollout, unknownSite, i); ok {
					out = append(out, line)
				}
			}
		}
	}
	return out
}
