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
	"github.com/fanout-io/fanout/pkg/config"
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
	projects, err := client.ProjectDetails(ctx)
	if err != nil {
		return []Check{d.rulesNotRead(err)}
	}

	cfg := d.effectiveConfig()
	survey := d.surveyRepositories()
	findings, examineErr := tagrules.Examine(ctx, client, cfg, projects, survey.usage)

	// Even after an error, the findings so far are reported.
	out := warnOfHarmfulRules(findings)
	if survey.numSkipped > 0 {
		out = append(out, Unknown(harborRulesCheckName, fmt.Sprintf(
			"they were compared with the first repositories of each "+
				"project, but not with the other %d", survey.numSkipped)))
	}
	if examineErr != nil {
		out = append(out, d.rulesNotRead(examineErr))
	}

	if len(out) == 0 {
		return []Check{passWithLatentRules(findings)}
	}
	return out
}

// effectiveConfig returns a copy of the configuration with the values that are in force. Headquarters may have set
// some of the group's settings, which then override the file.
func (d *Doctor) effectiveConfig() *config.Config {
	cfg := *d.Config
	if s := d.Node.Catalog().Settings(); s.GetOwn() != nil {
		cfg.Subscribe.Keep = int(s.GetSubscribe().GetKeep())
		cfg.Drift.Deleted = s.GetDrift().GetDeleted()
	}
	return &cfg
}

// rulesNotRead returns the check for an error that kept the agent from reading some or all rules.
func (d *Doctor) rulesNotRead(err error) Check {
	refusal := new(harbor.Error)
	if errors.As(err, &refusal) && refusal.Status == http.StatusForbidden {
		return Unknown(harborRulesCheckName,
			"the account may not read them, so a rule can delete images unnoticed; "+
				asAdministrator+d.Explainer.HarborSetup(false /* updateConfig */))
	}
	return Unknown(harborRulesCheckName, "not all of them were read: "+wording.Error(err))
}

// warnOfHarmfulRules returns a warning for each of the first maxFindings rules that do harm now, and one more that
// counts the others.
func warnOfHarmfulRules(findings []tagrules.Finding) (out []Check) {
	for _, f := range findings {
		if !f.Latent {
			out = append(out, Warn(harborRulesCheckName, describeFinding(f), f.Fix))
		}
	}

	if more := len(out) - maxFindings; more > 0 {
		out = append(out[:maxFindings], Warn(harborRulesCheckName, "there are "+phrase.Count(more, "further problem"),
			"change the rules above, and run doctor again"))
	}
	return out
}

// passWithLatentRules returns the passed check. It mentions the latent rules, which do no harm until somebody pins
// or purges an image.
func passWithLatentRules(findings []tagrules.Finding) Check {
	var latent []string
	for _, f := range findings {
		if f.Latent && len(latent) < maxLatent {
			latent = append(latent, describeFinding(f)+": "+f.Fix)
		}
	}

	detail := "no rule for retention or immutable tags works against the agent"
	if len(latent) > 0 {
		detail += " now. Before you pin or purge an image, note that " + strings.Join(latent, "; ")
	}
	return pass(harborRulesCheckName, detail)
}

func describeFinding(f tagrules.Finding) string { return "in " + f.Where() + ", " + f.Problem }

// repositorySurvey tells tagrules.Examine what this site keeps in its repositories. At first it only lists them.
// Examine asks for the details of a repository if a rule applies to it.
type repositorySurvey struct {
	doctor *Doctor
	snap   *catalog.Snapshot

	// usage lists the repositories of each project, under the names that they have in the site's registry.
	usage tagrules.Usage
	// recordsRead counts, by project, the records that were read for the details.
	recordsRead map[string]int
	// numSkipped counts the repositories whose details were refused, because there are too many records.
	numSkipped int
}

// surveyRepositories lists the repositories in which this site keeps at least one tag.
func (d *Doctor) surveyRepositories() *repositorySurvey {
	s := &repositorySurvey{doctor: d, snap: d.Desired.Catalog(), usage: tagrules.Usage{}, recordsRead: map[string]int{}}
	hasHolds := d.repositoriesWithHolds()

	for repo := range s.snap.Repositories("**") {
		if !s.keepsAnyTag(repo) {
			continue
		}
		nameHere := d.Explainer.Names.Rules.Name(repo)
		project, _, _ := strings.Cut(nameHere, "/")
		s.usage.Add(tagrules.Repository{
			Name:     nameHere,
			Holds:    hasHolds[repo],
			Describe: func(r *tagrules.Repository) bool { return s.describe(r, repo, project) },
		})
	}
	return s
}

func (s *repositorySurvey) keepsAnyTag(repo string) bool {
	for rec := range s.snap.Repository(repo) {
		if s.isKept(rec) {
			return true
		}
	}
	return false
}

// isKept reports whether the site keeps the tag of a record. Deleted tags and signatures do not count.
func (s *repositorySurvey) isKept(rec *catalogv1.Record) bool {
	if catalog.Tombstone(rec) || isSignature(rec.GetTag()) {
		return false
	}
	return s.doctor.Desired.KeepsIn(s.snap, catalog.RefOf(rec))
}

// describe fills in the details of repo. Each project gets an equal share of maxComparedTags. If its share is used
// up, describe skips the repository and returns false.
func (s *repositorySurvey) describe(r *tagrules.Repository, repo, project string) bool {
	numProjects := len(s.usage) // at least 1, since repo is listed
	if s.recordsRead[project] > maxComparedTags/numProjects {
		s.numSkipped++
		return false
	}

	records := slices.Collect(s.snap.Repository(repo))
	s.recordsRead[project] += len(records)
	described := describeRepository(records, s.isKept, s.doctor.Config.Group)
	r.Images = described.Images
	r.Moving = described.Moving
	r.Pins = described.Pins
	r.Redated = described.Redated
	r.Untagged = described.Untagged
	r.Attached = described.Attached
	r.Staged = s.snap.PolicyFor(repo).GetDelivery() == catalog.DeliveryStaged
	return true
}

// isSignature reports whether a tag is a signature, which Harbor displays as a part of the signed image.
// Retention rules do not count such tags.
func isSignature(tag string) bool {
	return catalog.SignedDigest(tag) != "" && strings.HasSuffix(tag, ".sig")
}

// repositoriesWithHolds returns the users' repositories that contain holds, which are the extra tags that protect
// images from garbage collection.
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
	tagged := taggedDigests(records, group) // tags that the group does not keep count, too
	kept := slices.DeleteFunc(records, func(rec *catalogv1.Record) bool { return !isKept(rec) })
	slices.SortFunc(kept, catalog.CompareAge) // the newest first

	// Sort the tags into three kinds: pins, tags of attestations and SBOMs, and the ordinary tags of images.
	var pins, ordinary []*catalogv1.Record
	var attachedTags, earlierDigests []string
	for _, rec := range kept {
		switch {
		case catalog.PinnedDigest(rec.GetTag()) != "":
			pins = append(pins, rec)
		case catalog.ShownBy(rec, group) == "" || catalog.Expired(rec):
			// The group does not serve this tag.
		case catalog.SignedDigest(rec.GetTag()) != "":
			attachedTags = append(attachedTags, rec.GetTag())
			earlierDigests = append(earlierDigests, rec.GetHistory()...)
		default:
			ordinary = append(ordinary, rec)
			earlierDigests = append(earlierDigests, rec.GetHistory()...)
		}
	}

	images, imageIndex := tagsByImage(ordinary, group)
	repo.Images = images
	repo.Moving = movingTags(ordinary)
	repo.Pins = len(pins) > 0
	repo.Attached = attachedPerImage(attachedTags, len(images))
	repo.Untagged = slices.ContainsFunc(earlierDigests, func(digest string) bool { return !tagged[digest] })
	if len(ordinary) > 0 {
		repo.Redated = countRedated(pins, imageIndex, ordinary[0].GetPublishedAt().AsTime())
	}
	return repo
}

// taggedDigests returns the digests to which the tags of the records point in a group.
func taggedDigests(records []*catalogv1.Record, group string) map[string]bool {
	tagged := map[string]bool{}
	for _, rec := range records {
		if !catalog.Tombstone(rec) {
			tagged[catalog.ShownBy(rec, group)] = true
		}
	}
	return tagged
}

// tagsByImage returns the tags of each image that a group serves, in the order of the records. imageIndex has the
// index of each image in that list, by digest.
func tagsByImage(records []*catalogv1.Record, group string) (images [][]string, imageIndex map[string]int) {
	imageIndex = map[string]int{}
	for _, rec := range records {
		digest := catalog.ShownBy(rec, group)
		if i, known := imageIndex[digest]; known {
			images[i] = append(images[i], rec.GetTag())
			continue
		}
		imageIndex[digest] = len(images)
		images = append(images, []string{rec.GetTag()})
	}
	return images, imageIndex
}

// movingTags returns the tags that have pointed to other images before, or have more than one image now, as during
// a rollout.
func movingTags(records []*catalogv1.Record) (tags []string) {
	for _, rec := range records {
		if len(rec.GetHistory()) > 0 || len(catalog.Content(rec)) > 1 {
			tags = append(tags, rec.GetTag())
		}
	}
	return tags
}

// countRedated counts the older images that were pinned after the newest image was published. Because of the pin's
// tag, Harbor treats them as newer than that image. In imageIndex, the newest image has the index 0.
func countRedated(pins []*catalogv1.Record, imageIndex map[string]int, newestPublishedAt time.Time) (n int) {
	for _, pin := range pins {
		isOlderImage := imageIndex[catalog.PinnedDigest(pin.GetTag())] > 0
		if isOlderImage && pin.GetPublishedAt().AsTime().After(newestPublishedAt) {
			n++
		}
	}
	return n
}

// attachedPerImage returns a sample of the attestation and SBOM tags that a single image has. tags belong to
// numImages images, and the sample has the average number per image, rounded up. That can be more than one of
// a kind, since each platform of an image can have its own.
func attachedPerImage(tags []string, numImages int) (out []string) {
	if numImages == 0 {
		return nil
	}

	for _, kind := range []string{".att", ".sbom"} {
		ofKind := slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return !strings.HasSuffix(tag, kind) })
		perImage := (len(ofKind) + numImages - 1) / numImages
		out = append(out, ofKind[:perImage]...)
	}
	return out
}
