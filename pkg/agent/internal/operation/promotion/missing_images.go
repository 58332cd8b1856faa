package promotion

import (
	"cmp"
	"context"
	"encoding/json"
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

// publicHosts are registries that belong to no fabric, although it may have copies of their repositories.
var publicHosts = []string{
	"docker.io", "index.docker.io", "registry-1.docker.io", "gcr.io", "ghcr.io", "mcr.microsoft.com", "public.ecr.aws",
	"quay.io", "registry.k8s.io",
}

// outcome says which images the groups of a rollout have when it has succeeded.
type outcome struct {
	pl     *Planner
	snap   *catalog.Snapshot
	groups []*catalogv1.RolloutGroup
	items  []*catalogv1.RolloutItem // with the unchanged ones
}

func (pl *Planner) outcomeOf(r *catalogv1.Rollout) *outcome {
	return &outcome{
		pl:     pl,
		snap:   pl.Node.Catalog(),
		groups: r.GetGroups(),
		items:  slices.Concat(r.GetItems(), r.GetUnchanged()),
	}
}

// missingImages warns of the images in an artifact that some groups will lack, although they get the artifact.
func (o *outcome) missingImages(ctx context.Context, artifact catalog.Ref, images []manifests.Image) (warnings []string) {
	var more []string
	for _, im := range o.ownImages(images) {
		holders := o.holdersOf(ctx, im)
		if ctx.Err() != nil {
			break
		}
		var lacking []string
		for _, g := range o.groups {
			serves := func(h holder) bool { return h.isAt(g.GetGroup()) && o.wants(g.GetGroup(), h) }
			if o.pl.subscribes(g.GetGroup(), artifact) && !slices.ContainsFunc(holders, serves) {
				lacking = append(lacking, g.GetGroup())
			}
		}
		name := pasted.Join(im.Name, im.Tag, digests.Short(im.Digest))
		switch {
		case len(lacking) == 0:
		case len(warnings) == maxDetailed:
			more = append(more, name)
		default:
			warnings = append(warnings, fmt.Sprintf("the manifests in %s name %s, which %s will not have; %s",
				artifact, name, phrase.List(lacking, maxDetailed), o.fix(im, holders, lacking[0])))
		}
	}
	if len(more) > 0 {
		warnings = append(warnings, fmt.Sprintf("the manifests in %s name more images that some groups will not have: %s",
			artifact, phrase.List(more, maxDetailed)))
	}
	return warnings
}

// ownImages returns the images of this fabric, with their names in the catalog. Agents do not know all host names of their
// registries, so the repository decides. An unknown repository counts if it has the host of a known one, and a push to
// it would be published.
func (o *outcome) ownImages(images []manifests.Image) (own []manifests.Image) {
	ownHosts := map[string]bool{}
	known := map[string]string{}
	find := o.pl.Overview.RepositoryFinder()
	for _, im := range images {
		name := pasted.Parse(im.Name)
		repository := name.Repository
		if !o.hasRepository(repository) {
			repository = find(name)
		}
		if repository != "" && !slices.Contains(publicHosts, name.Host) {
			known[im.Name] = repository
			ownHosts[name.Host] = name.Host != ""
		}
	}
	for _, im := range images {
		name := pasted.Parse(im.Name)
		isPublished := desired.Publishable(o.snap.Settings().GetPublish(), catalog.Ref{Repository: name.Repository})
		isOwn := known[im.Name] != "" || ownHosts[name.Host] && isPublished
		if !isOwn {
			continue
		}
		im.Name = cmp.Or(known[im.Name], name.Repository)
		im.Tag = cmp.Or(im.Tag, "latest")
		if im.Digest != "" {
			im.Tag = "" // nodes ignore it
		}
		if !slices.Contains(own, im) {
			own = append(own, im)
		}
	}
	return own
}

// hasRepository reports whether the release has an image of a repository.
func (o *outcome) hasRepository(repository string) bool {
	return slices.ContainsFunc(o.items, func(it *catalogv1.RolloutItem) bool { return it.GetRepository() == repository })
}

// holder is a tag by which a group can have an image.
type holder struct {
	ref    catalog.Ref
	digest string
	record *catalogv1.Record // nil if the rollout gives the tag to all its groups
}

func (h holder) isAt(group string) bool {
	return h.record == nil || catalog.ShownBy(h.record, group) == h.digest
}

// holdersOf returns the tags that have an image after the rollout.
func (o *outcome) holdersOf(ctx context.Context, im manifests.Image) (holders []holder) {
	matches := func(repository, tag string, target *catalogv1.Descriptor) bool {
		if im.Digest == "" {
			return tag == im.Tag
		}
		return target.GetDigest() == im.Digest || o.hasPlatform(ctx, repository, target, im.Digest)
	}
	moved := map[string]bool{}
	for _, it := range o.items {
		if it.GetRepository() != im.Name {
			continue
		}
		moved[it.GetTag()] = true
		if matches(it.GetSourceRepository(), it.GetTag(), it.GetTarget()) {
			holders = append(holders, holder{ref: refOfItem(it)})
		}
	}
	for rec := range o.snap.Repository(im.Name) {
		if moved[rec.GetTag()] || catalog.Expired(rec) {
			continue
		}
		for _, t := range catalog.Content(rec) {
			if matches(im.Name, rec.GetTag(), t.Descriptor) {
				holders = append(holders, holder{ref: catalog.RefOf(rec), digest: t.Descriptor.GetDigest(), record: rec})
			}
		}
	}
	return holders
}

// hasPlatform reports whether a target is an index that lists a digest.
func (o *outcome) hasPlatform(ctx context.Context, repository string, target *catalogv1.Descriptor, digest string) bool {
	if !desired.IsIndex(target) || ctx.Err() != nil {
		return false
	}
	stored, err := o.pl.Content.ReadManifest(ctx, repository, target.GetDigest())
	var index manifest
	if err != nil || json.Unmarshal(stored.Content, &index) != nil {
		return false
	}
	for _, m := range index.Manifests {
		if m.Digest == digest {
			return true
		}
	}
	return false
}

// wants reports whether the subscription of a group includes a tag.
func (o *outcome) wants(group string, h holder) bool {
	return o.pl.subscribes(group, h.ref) && (h.record == nil || o.pl.Desired.KeptAt(group, h.ref))
}

// fix says how a group gets an image that it lacks.
func (o *outcome) fix(im manifests.Image, holders []holder, group string) string {
	isOffered := slices.ContainsFunc(holders, func(h holder) bool { return h.isAt(group) })
	switch {
	case isOffered || !o.pl.Overview.InScope(group, im.Name):
		return "extend the subscription of " + group
	case o.hasRepository(im.Name):
		return "name the released image of " + im.Name + " by its digest"
	case len(holders) == 0:
		return "correct the manifests, or push that image and add it to the release"
	case im.Digest == "":
		return "promote " + holders[0].ref.String() + " first"
	}
	return "add " + holders[0].ref.String() + " to the release"
}
