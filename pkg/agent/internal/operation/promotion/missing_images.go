package promotion

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/files/manifests"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file checks the images that the Kubernetes manifests in a release refer to. A cluster can deploy such
// manifests only if its group also has these images after the rollout.
//
// fabricImages picks the images that fanout distributes. For each of them, holdersOf finds the tags that will
// have the image, and lackingGroups finds the groups that get none of these tags.

// publicHosts are public registries. An image from one of them is not pulled from this fabric, even if the
// catalog has a repository with the same name.
var publicHosts = []string{
	"docker.io", "index.docker.io", "registry-1.docker.io", "gcr.io", "ghcr.io", "mcr.microsoft.com", "public.ecr.aws",
	"quay.io", "registry.k8s.io",
}

// prediction describes which images the groups of a rollout will have when the rollout has succeeded.
type prediction struct {
	planner *Planner
	snap    *catalog.Snapshot
	groups  []*catalogv1.RolloutGroup
	// items includes the unchanged items, whose images all groups serve already.
	items []*catalogv1.RolloutItem
}

func (pl *Planner) predict(r *catalogv1.Rollout) *prediction {
	return &prediction{
		planner: pl,
		snap:    pl.Node.Catalog(),
		groups:  r.GetGroups(),
		items:   slices.Concat(r.GetItems(), r.GetUnchanged()),
	}
}

// missingImageWarnings warns of each image of an artifact that will be missing in a group that gets the
// artifact. The first maxDetailed such images each get a warning, and a last warning lists the rest.
func (p *prediction) missingImageWarnings(
	ctx context.Context, artifact catalog.Ref, images []manifests.Image,
) (warnings []string) {
	var undescribed []string
	for _, image := range p.fabricImages(images) {
		holders := p.holdersOf(ctx, image)
		if ctx.Err() != nil {
			break
		}

		lacking := p.lackingGroups(artifact, holders)
		name := pasted.Join(image.Name, image.Tag, digests.Short(image.Digest))
		switch {
		case len(lacking) == 0:
			// All groups will have the image.
		case len(warnings) == maxDetailed:
			undescribed = append(undescribed, name)
		default:
			warnings = append(warnings, fmt.Sprintf("the manifests in %s name %s, which %s will not have; %s",
				artifact, name, phrase.List(lacking, maxDetailed), p.suggestFix(image, holders, lacking[0])))
		}
	}

	if len(undescribed) > 0 {
		warnings = append(warnings, fmt.Sprintf("the manifests in %s name more images that some groups will not have: %s",
			artifact, phrase.List(undescribed, maxDetailed)))
	}
	return warnings
}

// lackingGroups returns the groups that get an artifact, but none of the tags that hold one of its images.
func (p *prediction) lackingGroups(artifact catalog.Ref, holders []holder) (lacking []string) {
	for _, g := range p.groups {
		group := g.GetGroup()
		serves := func(h holder) bool { return h.isAt(group) && p.isSubscribed(group, h) }
		if p.planner.subscribes(group, artifact) && !slices.ContainsFunc(holders, serves) {
			lacking = append(lacking, group)
		}
	}
	return lacking
}

// fabricImages returns the images that come from this fabric, with their names in the catalog and without
// duplicates. Agents do not know all host names of their registries, so an image counts in two cases:
//   - Its repository is known.
//   - Its host is that of an image of the first case, and a push to its repository would be published.
func (p *prediction) fabricImages(images []manifests.Image) (own []manifests.Image) {
	knownRepositories, ownHosts := p.recognizeImages(images)
	for _, image := range images {
		name := pasted.Parse(image.Name)
		isPublishable := desired.IsPublishable(p.snap.Settings().GetPublish(), catalog.Ref{Repository: name.Repository})
		switch repository, isKnown := knownRepositories[image.Name]; {
		case isKnown:
			image.Name = repository
		case ownHosts[name.Host] && isPublishable:
			image.Name = name.Repository
		default:
			continue
		}

		image.Tag = cmp.Or(image.Tag, "latest")
		if image.Digest != "" {
			image.Tag = "" // nodes ignore the tag if there is a digest
		}
		if !slices.Contains(own, image) {
			own = append(own, image)
		}
	}
	return own
}

// recognizeImages finds the images whose repository is in the release or in the catalog, and whose host is not
// a public registry. It returns their repositories by image name, and the set of their hosts.
func (p *prediction) recognizeImages(images []manifests.Image) (repositories map[string]string, hosts map[string]bool) {
	repositories = map[string]string{}
	hosts = map[string]bool{}
	findRepository := p.planner.Overview.RepositoryFinder()
	for _, image := range images {
		name := pasted.Parse(image.Name)
		repository := name.Repository
		if !p.releasesRepository(repository) {
			repository = findRepository(name)
		}
		if repository == "" || slices.Contains(publicHosts, name.Host) {
			continue
		}

		repositories[image.Name] = repository
		if name.Host != "" {
			hosts[name.Host] = true
		}
	}
	return repositories, hosts
}

// releasesRepository reports whether the release has an image of a repository.
func (p *prediction) releasesRepository(repository string) bool {
	return slices.ContainsFunc(p.items, func(it *catalogv1.RolloutItem) bool { return it.GetRepository() == repository })
}

// holder is a tag through which a group can have an image. It is either a tag that the rollout moves, or
// another tag of the repository.
type holder struct {
	ref catalog.Ref
	// digest is the image under the tag. It is empty for a tag that the rollout moves.
	digest string
	// record is the tag's record. It is nil for a tag that the rollout moves, since all groups of the rollout
	// then get the image.
	record *catalogv1.Record
}

// isMoved reports whether the rollout moves this tag.
func (h holder) isMoved() bool { return h.record == nil }

// isAt reports whether a group should serve the image under this tag after the rollout. It does not check that
// the group subscribes to the tag.
func (h holder) isAt(group string) bool {
	return h.isMoved() || catalog.ShownBy(h.record, group) == h.digest
}

// holdersOf returns the tags that have an image after the rollout.
func (p *prediction) holdersOf(ctx context.Context, image manifests.Image) (holders []holder) {

	moved := map[string]bool{}
	for _, item := range p.items {
		if item.GetRepository() != image.Name {
			continue
		}
		moved[item.GetTag()] = true
		// Until the rollout runs, the item's content is only in its source repository.
		if p.provides(ctx, item.GetSourceRepository(), item.GetTag(), item.GetTarget(), image) {
			holders = append(holders, holder{ref: destinationRef(item)})
		}
	}

	// The other tags of the repository keep the images that they have now.
	for rec := range p.snap.Repository(image.Name) {
		if moved[rec.GetTag()] || catalog.Expired(rec) {
			continue
		}
		for _, t := range catalog.Content(rec) {
			if p.provides(ctx, image.Name, rec.GetTag(), t.Descriptor, image) {
				holders = append(holders, holder{ref: catalog.RefOf(rec), digest: t.Descriptor.GetDigest(), record: rec})
			}
		}
	}
	return holders
}

// provides reports whether a node can pull an image once a tag points to target. repository is where the
// manifest of target can be read.
func (p *prediction) provides(
	ctx context.Context, repository, tag string, target *catalogv1.Descriptor, image manifests.Image,
) bool {
	if image.Digest == "" {
		return tag == image.Tag
	}
	return target.GetDigest() == image.Digest || p.hasPlatform(ctx, repository, target, image.Digest)
}

// hasPlatform reports whether a target is an index that lists a digest.
func (p *prediction) hasPlatform(ctx context.Context, repository string, target *catalogv1.Descriptor, digest string) bool {
	if !desired.IsIndex(target) || ctx.Err() != nil {
		return false
	}
	index, ok := p.planner.readParsedManifest(ctx, repository, target.GetDigest())
	if !ok {
		return false
	}

	for _, m := range index.Manifests {
		if m.Digest == digest {
			return true
		}
	}
	return false
}

// isSubscribed reports whether the subscription of a group includes a tag. If the rollout does not move the
// tag, the group's subscribe.keep must also keep the tag.
func (p *prediction) isSubscribed(group string, h holder) bool {
	if !p.planner.subscribes(group, h.ref) {
		return false
	}
	return h.isMoved() || p.planner.Desired.IsKeptAt(group, h.ref)
}

// suggestFix returns advice on how a group can get an image that it would lack. holders is the result of
// holdersOf for that image.
func (p *prediction) suggestFix(image manifests.Image, holders []holder, group string) string {
	isOffered := slices.ContainsFunc(holders, func(h holder) bool { return h.isAt(group) })
	switch {
	case isOffered || !p.planner.Overview.Subscribes(group, image.Name):
		// The group's subscription leaves the image out.
		return "extend the subscription of " + group
	case p.releasesRepository(image.Name):
		// The release has an image of this repository, but the manifests name another one.
		return "name the released image of " + image.Name + " by its digest"
	case len(holders) == 0:
		// No tag has the image.
		return "correct the manifests, or push that image and add it to the release"
	case image.Digest == "":
		// The manifests name a tag that the group does not have yet.
		return "promote " + holders[0].ref.String() + " first"
	}
	// The manifests name a digest that the group does not have yet.
	return "add " + holders[0].ref.String() + " to the release"
}
