package promotion

import (
	"fmt"
	"path"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the promotions that would succeed, but not do what the user probably means.

// refuseGroupAsDestination returns an error if the option --to would create a repository with the name of a group.
// The user then probably wants to release to that group.
func (pl *Planner) refuseGroupAsDestination(to string) error {
	if to == "" {
		return nil
	}

	snap := pl.Node.Catalog()
	for range snap.Repository(to) {
		return nil // the repository has a record, so it exists already
	}

	displayNames := groupconfig.DisplayNames(snap.GroupConfigs())
	for _, g := range pl.Node.Health().Groups {
		group := g.GetGroup()
		endsGroupPath := strings.HasSuffix("/"+group, "/"+to) // such as "gd" or "hq/gd" for hq/gd
		if endsGroupPath || strings.EqualFold(displayNames[group], to) {
			return status.Errorf(codes.InvalidArgument, "--to takes a repository, but %s is a group; to release to it and the groups "+
				"below it, replace --to with --plan FILE, and write into that file: {apiVersion: fanout/v1, kind: Plan, "+
				`metadata: {name: region}, spec: {waves: [{name: region, groups: ["%s/**"]}]}}`, to, group)
		}
	}
	return nil
}

// destinationAdvice recognizes a request that looks like "docker tag SOURCE TARGET": two refs whose repositories
// end in the same name, without other options. It returns advice with the command that the user may have
// meant, and "" for any other request.
func destinationAdvice(req *adminv1.StartRolloutRequest, named []requestedRef) string {
	if len(named) != 2 {
		return ""
	}
	if req.GetAs() != "" || req.GetTo() != "" || req.GetRelease() != nil {
		return ""
	}

	source := named[0].ref
	destination := named[1].ref
	if path.Base(source.Repository) != path.Base(destination.Repository) || named[1].digest != "" {
		return ""
	}

	command := "fanoutctl promote " + req.GetRefs()[0]
	if destination.Tag != source.Tag {
		command += " --as " + destination.Tag
	}
	if destination.Repository != source.Repository {
		command += " --to " + destination.Repository
	}
	return fmt.Sprintf("to give %s the image of %s, run: %s", destination, source, command)
}

// checkSecondRef checks a request with two refs, of which the user may have meant the second as the
// destination. advice is the result of destinationAdvice. If advice is not empty, there are exactly two items.
//
// It returns an error if the second ref got its image by a promotion from the first ref's repository, since
// the user then certainly means it as the destination. Otherwise it returns at most a warning, because two
// pushed tags may well be released together.
func (pl *Planner) checkSecondRef(advice string, items []*catalogv1.RolloutItem) (warnings []string, _ error) {
	if advice == "" {
		return nil, nil
	}
	first := items[0]
	second := items[1]
	if first.GetTarget().GetDigest() == second.GetTarget().GetDigest() {
		return nil, nil // the mistake would do no harm
	}

	if pl.wasPromotedFrom(second, first.GetRepository()) {
		text := fmt.Sprintf("each ref is released with its own image, so this does not move %s; %s", destinationRef(second), advice)
		return nil, status.Errorf(codes.InvalidArgument, "%s; to release both as they are, write %s@%s",
			text, destinationRef(second), second.GetTarget().GetDigest())
	}

	// Two refs with the same tag, or a second ref with a version as its tag, look like an ordinary release.
	if first.GetTag() == second.GetTag() || versionPattern.MatchString(second.GetTag()) {
		return nil, nil
	}
	return []string{"each ref is released with its own image; " + advice}, nil
}

// wasPromotedFrom reports whether an earlier rollout gave an item's ref its image, and took that image from
// another ref in the given repository.
func (pl *Planner) wasPromotedFrom(item *catalogv1.RolloutItem, repository string) bool {
	for _, r := range pl.Node.Catalog().Rollouts() {
		for _, earlier := range r.GetItems() {
			if sameImage(earlier, item) && !isPromotedInPlace(earlier) && earlier.GetSourceRepository() == repository {
				return true
			}
		}
	}
	return false
}

// isPromotedInPlace reports whether the source of an item is also its destination, as without --as and --to.
func isPromotedInPlace(item *catalogv1.RolloutItem) bool {
	return item.GetSourceRepository() == item.GetRepository() && item.GetSourceTag() == item.GetTag()
}

// WarnUnprotected returns a warning if pushes have already brought the images of a promotion to groups below
// headquarters. The waves of the plan p then protect nothing.
func (pl *Planner) WarnUnprotected(p *catalogv1.Plan, items []*catalogv1.RolloutItem) []string {
	snap := pl.Node.Catalog()
	var refs, unstagedRepositories []string
	for _, item := range items {
		ref := destinationRef(item)
		rec, _ := snap.Get(ref)

		promotesPushedImage := isPromotedInPlace(item) && catalog.TagDigest(rec) == item.GetTarget().GetDigest()
		if !promotesPushedImage || !pl.pushReachesPlan(p, ref, rec) {
			continue
		}

		refs = append(refs, ref.String())
		if snap.PolicyFor(ref.Repository).GetDelivery() != catalog.DeliveryStaged {
			unstagedRepositories = append(unstagedRepositories, ref.Repository)
		}
	}
	if len(refs) == 0 {
		return nil
	}

	text := "the groups already have this image of " + phrase.List(refs, maxDetailed) +
		", so waves protect nothing, and a rollback does not take it back"
	if len(unstagedRepositories) > 0 {
		text += "; to let pushes wait for their waves, stage the repository: write a Policy with {repositories: [" +
			unstagedRepositories[0] + "], delivery: staged}, and run fanoutctl apply -f FILE"
	}
	return []string{text}
}

// pushReachesPlan reports whether a group of a plan, other than headquarters, gets the image that was pushed
// to a ref. rec is the ref's record.
func (pl *Planner) pushReachesPlan(p *catalogv1.Plan, ref catalog.Ref, rec *catalogv1.Record) bool {
	for _, wave := range p.GetWaves() {
		for _, group := range wave.GetGroups() {
			// A group gets the pushed image unless an entry in the record's Releases gives it another image.
			if group != pl.Config.Group && desired.ReleaseFor(rec, group) == nil && pl.subscribes(group, ref) {
				return true
			}
		}
	}
	return false
}
