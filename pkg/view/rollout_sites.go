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
		if g.GetGroup() != group || refIndex >= len(rollout.GetItems()) || refIndex >= len(g.GetBefore()) {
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

// supersededSiteLine completes the line for a superseded ref. The line describes the site as it was before the
// later rollout changed the ref: "delivered" if this rollout reached the site first, and "skipped" otherwise.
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
// useStored is false, the caller must ignore the line and use the site's current state.
//
// The first case that applies decides:
//
//  1. The rollout does not concern this ref at this site: use the current state.
//  2. A later rollout has superseded the ref: describe the site as it was before that rollout.
//  3. The site has a receipt: describe the delivery or the rollback, unless the receipt is out of date.
//  4. The site has no receipt: use the outcome of its group if the rollout ended without completing the
//     group. Otherwise use the current state.
//
// [RolloutRef] explains the terms "superseded", "taken over" and "shared".
func storedSiteLine(rollout *catalogv1.Rollout, site *adminv1.RolloutSite, refIndex int) (line RolloutSite, useStored bool) {
	groupIndex := slices.IndexFunc(rollout.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		return g.GetGroup() == site.GetGroup()
	})
	if groupIndex < 0 {
		return RolloutSite{}, false // Case 1: the site's group is not part of the rollout.
	}
	group := rollout.GetGroups()[groupIndex]
	if refIndex >= len(rollout.GetItems()) || refIndex >= len(group.GetBefore()) {
		return RolloutSite{}, false // Case 1: the rollout does not move this ref.
	}

	item := rollout.GetItems()[refIndex]
	previousDigest := group.GetBefore()[refIndex]
	current := site.GetRefs()[refIndex]
	hasEnded := catalog.Ended(rollout)
	receipt := findReceipt(group, site.GetSite())
	line = RolloutSite{Site: site.GetSite(), Group: site.GetGroup(), Ref: item.GetRepository() + ":" + item.GetTag()}

	// Case 1: the site has no receipt and does not subscribe to the ref. A site with a receipt may have
	// unsubscribed later, for example because it keeps only newer tags, so it is left to the other cases.
	isUnsubscribed := states.Of(current) == states.Unsubscribed
	if receipt == nil && isUnsubscribed {
		return RolloutSite{}, false
	}

	// Case 2: the ref is superseded. There are two exceptions, which continue below:
	//
	//   - The ref is shared, so it still has the image of this rollout.
	//   - The site had the release until this rollout ended: it has a receipt, and there was neither a takeover
	//     (takeoverTime is zero) nor a rollback (Back).
	_, takeoverTime := catalog.TakenOver(rollout, item)
	isSupersededNotShared := item.GetSupersededBy() != "" && !item.GetShared()
	hadReleaseUntilEnd := receipt != nil && takeoverTime.IsZero() && !receipt.GetBack()
	if isSupersededNotShared && !hadReleaseUntilEnd {
		return supersededSiteLine(rollout, item, previousDigest, receipt, line), true
	}

	// Case 3: the receipt records a delivery or a rollback.
	if receipt != nil {
		line = receiptSiteLine(item, previousDigest, receipt, line)

		// A receipt is final once the rollout has ended or the site has unsubscribed. Until then the tag can
		// change again, so the receipt is used only while the site's current state agrees with it.
		isUpToDate := current.GetDigest() == line.Digest &&
			states.Of(current).Is(states.Delivered, states.Held, states.Accepted)
		isReceiptFinal := hasEnded || isUnsubscribed
		return line, isReceiptFinal || isUpToDate
	}

	// Case 4: the site has no receipt. Use its current state in these situations:
	//
	//   - The rollout has not ended.
	//   - The group is complete. The receipt can be missing because older versions stored none.
	//   - The site is still trying to get the release.
	isGroupComplete := group.GetPhase() == catalog.GroupSucceeded || group.GetPhase() == catalog.GroupRolledBack
	isGroupFailedOrRunning := group.GetPhase() == catalog.GroupFailed || group.GetPhase() == catalog.GroupRunning
	stillWantsRelease := isGroupFailedOrRunning && current.GetWant() == item.GetTarget().GetDigest()
	if !hasEnded || isGroupComplete || stillWantsRelease {
		return RolloutSite{}, false
	}

	// The rollout has ended without completing the group, so the site gets the outcome of its group.
	line.State = group.GetPhase()
	line.Time = timeOrNil(group.GetSince())
	line.Reason = group.GetReason()
	line.Digest = previousDigest
	if gotRelease := group.GetAttempts() != 0; gotRelease {
		line.Want = item.GetTarget().GetDigest()
	} else {
		line.Want = previousDigest
	}
	return line, true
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
