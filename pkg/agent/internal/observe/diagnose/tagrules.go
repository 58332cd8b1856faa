package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/tagrules"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	harborRulesCheckName = "registry: rules in Harbor"

	// rulesTimeout limits the time for reading the rules of all projects.
	rulesTimeout = 10 * time.Second
	// maxFindings limits the number of harmful rules that are listed.
	maxFindings = 10
	// maxLatent limits the number of listed rules that do no harm until somebody pins or purges an image.
	maxLatent = 2
	// maxComparedTags is the approximate limit for the number of tags that are compared with the rules.
	maxComparedTags = 50_000
)

// checkTagRules warns about Harbor's retention rules and immutable-tag rules that conflict with the work of
// this agent. It returns nil if the registry is not a Harbor.
func (d *Doctor) checkTagRules(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, rulesTimeout)
	defer cancel()

	client, err := d.Webhooks.Harbor()
	if client == nil || err != nil {
		return nil // CheckHarbor reports the error
	}

	var findings []tagrules.Finding
	var numSkipped int
	projects, err := client.ProjectDetails(ctx)
	if err == nil {
		cfg := *d.Config
		// Headquarters may have set some of the group's settings, which then override the configuration.
		if s := d.Node.Catalog().Settings(); s.GetOwn() != nil {
			cfg.Subscribe.Keep = int(s.GetSubscribe().GetKeep())
			cfg.Drift.Deleted = s.GetDrift().GetDeleted()
		}
		findings, err = tagrules.Examine(ctx, client, &cfg, projects, d.repositoryUsage(&numSkipped))
	}

	// A latent rule does no harm until somebody pins or purges an image, so it is only mentioned in a passed
	// check.
	var out []Check
	var latent []string
	for _, f := range findings {
		text := "in " + f.Where() + ", " + f.Problem
		if !f.Latent {
			out = append(out, Warn(harborRulesCheckName, text, f.Fix))
		} else if len(latent) < maxLatent {
			latent = append(latent, text+": "+f.Fix)
		}
	}

	if more := len(out) - maxFindings; more > 0 {
		out = append(out[:maxFindings], Warn(harborRulesCheckName, "there are "+phrase.Count(more, "further problem"),
			"change the rules above, and run doctor again"))
	}
	if numSkipped > 0 {
		out = append(out, Unknown(harborRulesCheckName, fmt.Sprintf(
			"they were compared with the first repositories of each "+
				"project, but not with the other %d", numSkipped)))
	}

	refusal := new(harbor.Error)
	switch {
	case errors.As(err, &refusal) && refusal.Status == http.StatusForbidden:
		return append(out, Unknown(harborRulesCheckName,
			"the account may not read them, so a rule can delete images unnoticed; "+
				asAdministrator+d.Explainer.HarborSetup(false /* updateConfig */)))
	case err != nil:
		return append(out, Unknown(harborRulesCheckName, "not all of them were read: "+wording.Error(err)))
	case len(out) > 0:
		return out
	}

	detail := "no rule for retention or immutable tags works against the agent"
	if len(latent) > 0 {
		detail += " now. Before you pin or purge an image, note that " + strings.Join(latent, "; ")
	}
	return []Check{pass(harborRulesCheckName, detail)}
}

// repositoryUsage describes what this site keeps in each repository, under the names that the repositories
// have in its registry.
//
// The details of a repository are computed later: tagrules.Examine calls Describe if a rule applies to it. Each
// project gets an equal share of maxComparedTags for these details. Each repository beyond its project's share
// increments *skipped, so that count is valid only after Examine has returned.
func (d *Doctor) repositoryUsage(skipped *int) tagrules.Usage {
	snap := d.Desired.Catalog()
	hasHolds := d.repositoriesWithHolds()
	isKept := func(raw *catalogv1.Record) bool {
		return !catalog.Tombstone(raw) && !isSignature(raw.GetTag()) && d.Desired.KeepsIn(snap, catalog.RefOf(raw))
	}

	usage := tagrules.Usage{}
	recordsRead := map[string]int{}
	for repo := range snap.Repositories("**") {
		name := d.Explainer.Names.Rules.Name(repo)

		project, _, _ := strings.Cut(name, "/")
		describe := func(r *tagrules.Repository) (isDescribed bool) {
			// usage has one entry for each project, so the quotient is this project's share. describe runs
			// only after usage is complete, so usage is not empty.
			if recordsRead[project] > maxComparedTags/len(usage) {
				*skipped++
				return false
			}

			records := slices.Collect(snap.Repository(repo))
			recordsRead[project] += len(records)
			described := describeRepository(records, isKept, d.Config.Group)
			r.Images = described.Images
			r.Moving = described.Moving
			r.Pins = described.Pins
			r.Redated = described.Redated
			r.Untagged = described.Untagged
			r.Attached = described.Attached
			r.Staged = snap.PolicyFor(repo).GetDelivery() == catalog.DeliveryStaged
			return true
		}

		// Add the repository if the site keeps at least one of its tags.
		for raw := range snap.Repository(repo) {
			if isKept(raw) {
				usage.Add(tagrules.Repository{Name: name, Holds: hasHolds[repo], Describe: describe})
				break
			}
		}
	}
	return usage
}

// isSignature reports whether a tag is a signature, which Harbor displays as a part of the signed image.
// Retention rules do not count such tags.
func isSignature(tag string) bool {
	return catalog.SignedDigest(tag) != "" && strings.HasSuffix(tag, ".sig")
}

// repositoriesWithHolds returns the users' repositories that contain the tags of holds.
func (d *Doctor) repositoriesWithHolds() map[string]bool {
	// The keys of holds are "repository@digest". The error is ignored, since other checks report a failing store.
	holds, _ := d.Registry.Holds(false /* private */)
	repositories := map[string]bool{}
	for hold := range holds {
		repo, _, _ := strings.Cut(hold, "@")
		repositories[repo] = true
	}
	return repositories
}

// describeRepository describes the images, moving tags and pins that a group has in a repository. records are
// all records of the repository, and isKept selects the records that the group keeps. It modifies the slice
// records.
func describeRepository(
	records []*catalogv1.Record, isKept func(*catalogv1.Record) bool, group string,
) (repo tagrules.Repository) {
	// Collect the digests that a tag points to in this group (ShownBy), to find out below whether an earlier
	// image has lost all its tags. Tags that the group does not keep count, too.
	tagged := map[string]bool{}
	for _, rec := range records {
		if !catalog.Tombstone(rec) {
			tagged[catalog.ShownBy(rec, group)] = true
		}
	}

	// Go through the kept records, the newest first.
	records = slices.DeleteFunc(records, func(rec *catalogv1.Record) bool { return !isKept(rec) })
	slices.SortFunc(records, catalog.CompareAge)

	var (
		imageIndex        = map[string]int{} // the index of each digest in repo.Images
		pins              []*catalogv1.Record
		newestPublishedAt time.Time
		earlierDigests    []string // the digests that tags pointed to before
		attachedTags      []string // the tags of attestations and SBOMs
	)
	for _, rec := range records {
		digest := catalog.ShownBy(rec, group)
		if catalog.PinnedDigest(rec.GetTag()) != "" {
			pins = append(pins, rec)
			continue
		}
		if digest == "" || catalog.Expired(rec) {
			continue
		}

		earlierDigests = append(earlierDigests, rec.GetHistory()...)
		if catalog.SignedDigest(rec.GetTag()) != "" {
			attachedTags = append(attachedTags, rec.GetTag())
			continue
		}

		if len(repo.Images) == 0 {
			newestPublishedAt = rec.GetPublishedAt().AsTime()
		}
		if _, known := imageIndex[digest]; !known {
			imageIndex[digest] = len(repo.Images)
			repo.Images = append(repo.Images, nil)
		}
		repo.Images[imageIndex[digest]] = append(repo.Images[imageIndex[digest]], rec.GetTag())

		// A tag moves if it has pointed to other images before, or has more than one image now, as during a
		// rollout.
		if len(rec.GetHistory()) > 0 || len(catalog.Content(rec)) > 1 {
			repo.Moving = append(repo.Moving, rec.GetTag())
		}
	}

	repo.Pins = len(pins) > 0
	repo.Attached = attachedPerImage(attachedTags, len(repo.Images))
	repo.Untagged = slices.ContainsFunc(earlierDigests, func(digest string) bool { return !tagged[digest] })

	// Count the redated images: older images that were pinned after the newest image was published. Because of
	// the pin's tag, Harbor treats them as newer than that image. The newest image has the index 0, so a
	// higher index means an older image.
	for _, pin := range pins {
		isOlderImage := imageIndex[catalog.PinnedDigest(pin.GetTag())] > 0
		if isOlderImage && pin.GetPublishedAt().AsTime().After(newestPublishedAt) {
			repo.Redated++
		}
	}
	return repo
}

// attachedPerImage returns a sample of the attestation and SBOM tags that a single image has. tags belong to
// numImages images, and the sample has the average number per image, rounded up. That can be more than one of
// a kind, since each platform of an image can have its own.
func attachedPerImage(tags []string, numImages int) (out []string) {
	for _, kind := range []string{".att", ".sbom"} {
		ofKind := slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return !strings.HasSuffix(tag, kind) })
		if numImages > 0 {
			perImage := (len(ofKind) + numImages - 1) / numImages
			out = append(out, ofKind[:perImage]...)
		}
	}
	return out
}
