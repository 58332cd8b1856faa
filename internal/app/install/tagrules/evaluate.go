// Package tagrules finds the rules for tag retention and for immutable tags in a Harbor that interfere with
// fanout, and suggests changes. "fanoutctl harbor setup" and "fanoutctl doctor" both use it.
//
// Harbor applies retention to each repository that a rule names. There it deletes every image that no rule
// retains and that has no immutable tag. The age of an image is that of its newest tag. Untagged artifacts
// count like images, and so do cosign's attestations and SBOMs. Signatures do not count.
//
// Besides the users' tags, fanout keeps three kinds of its own tags in a registry. A pin publishes an image by
// its digest, a hold protects an image from garbage collection, and a marker lets the agent notice a wipe or a
// restore.
package tagrules

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Project is a project of Harbor, with its rules and the repositories that fanout uses in it.
type Project struct {
	Name                 string
	Retention, Immutable []harbor.TagRule
	// Repositories are the repositories that fanout uses. If it is empty, they are unknown, and the rules are
	// checked against example repositories.
	Repositories []Repository
}

// Repository describes the content that a site keeps in a repository.
type Repository struct {
	// Name is the name of the repository without its project.
	Name string
	// Own reports whether this is one of fanout's own repositories. If so, the fields below do not matter.
	Own bool

	// Images has the tags of each image, without fanout's own tags. The newest image is first.
	Images [][]string
	// Moving are the tags that have pointed to more than one image, such as "latest".
	Moving []string
	// Untagged reports whether images lose their last tag when it moves, and then remain as untagged
	// artifacts.
	Untagged bool
	// Attached are the tags of cosign's attestations and SBOMs that one image can have. Harbor counts each of
	// them as an artifact.
	Attached []string
	// Staged reports whether the repository has staged delivery, so that a rollback may move or delete its
	// tags.
	Staged bool
	// Pins and Holds report whether the repository has tags of pins and of holds.
	Pins, Holds bool
	// Redated counts the older tagged images that were pinned after the newest image was pushed. Harbor dates
	// an image by its newest tag, here the pin, so it takes these images for newer than the newest image.
	Redated int

	// Describe, if set, fills in all fields except Name, Own and Holds, so that the caller collects them only
	// when they are needed. It is only called if a rule applies to the repository. If it returns false, the
	// repository is not checked.
	Describe func(*Repository) bool
}

// Finding describes a rule that interferes with fanout, and how to fix it.
type Finding struct {
	Projects     []string
	Problem, Fix string
	// Latent reports whether the rule does no harm until somebody pins or purges an image.
	Latent bool
}

// maxListedProjects is the maximum number of projects that Where lists by name.
const maxListedProjects = 10

// Where names the projects of the finding, as in "project shop".
func (f Finding) Where() string {
	if len(f.Projects) == 1 {
		return "project " + f.Projects[0]
	}
	return "projects " + phrase.List(f.Projects, maxListedProjects)
}

// Evaluate returns the findings about the rules of projects, for an agent with the configuration cfg. Projects
// with the same problem share one finding.
func Evaluate(cfg *config.Config, projects []Project) (findings []Finding) {
	type key struct {
		problem, fix string
		latent       bool
	}

	index := map[key]int{} // the position of each distinct finding in findings
	for _, p := range projects {
		for _, f := range evaluateProject(cfg, p) {
			k := key{f.Problem, f.Fix, f.Latent}
			if _, known := index[k]; !known {
				index[k] = len(findings)
				findings = append(findings, f)
			}
			shared := &findings[index[k]]
			shared.Projects = append(shared.Projects, p.Name)
		}
	}
	return findings
}

// evaluateProject returns one finding for each fix that a project needs, however many repositories need that
// fix.
func evaluateProject(cfg *config.Config, p Project) (findings []Finding) {
	repositories := p.Repositories
	if len(repositories) == 0 {
		repositories = exampleRepositories(p)
	}

	for _, repo := range repositories {
		for _, f := range evaluateRepository(cfg, p, repo) {
			findings = addFinding(findings, f)
		}
	}
	return findings
}

// evaluateRepository returns the findings about the rules of p that apply to one of its repositories.
func evaluateRepository(cfg *config.Config, p Project, repo Repository) []Finding {
	retention := rulesFor(p.Retention, repo.Name)
	immutable := rulesFor(p.Immutable, repo.Name)

	// Describe collects the content of the repository, which is only needed if a rule applies.
	if repo.Describe != nil {
		if len(retention) == 0 && len(immutable) == 0 {
			return nil
		}
		if ok := repo.Describe(&repo); !ok {
			return nil
		}
	}

	checker := repoChecker{cfg: cfg, Repository: repo, retention: retention, immutable: immutable}
	foundNothing := func(f Finding) bool { return f.Problem == "" }
	return slices.DeleteFunc(checker.runChecks(), foundNothing)
}

// addFinding adds f to findings, which has at most one finding for each fix. An earlier finding with the same fix
// stays, unless it is only latent. Then f replaces it.
func addFinding(findings []Finding, f Finding) []Finding {
	i := slices.IndexFunc(findings, func(other Finding) bool { return other.Fix == f.Fix })
	if i < 0 {
		return append(findings, f)
	}
	if findings[i].Latent {
		findings[i] = f
	}
	return findings
}

// exampleRepositories invents one repository for each rule of a project whose real repositories are unknown.
// Each has a name that the rule selects, one image, and a tag that moves.
func exampleRepositories(p Project) (out []Repository) {
	for _, tagRule := range slices.Concat(p.Retention, p.Immutable) {
		name := selectorOf(tagRule.Scope["repository"]).example()
		out = append(out, Repository{
			Name:     name,
			Images:   [][]string{exampleTags(rulesFor(p.Retention, name))},
			Moving:   []string{"latest"},
			Untagged: true,
		})
	}
	return out
}

// exampleTags invents the tags of an image in a repository with the given retention rules. The authors of a rule
// presumably push tags that match it, so the image has a version, and such a tag for each rule. Rules that retain
// always, or that are meant for fanout's tags, add no tag.
func exampleTags(retention []rule) []string {
	tags := []string{"1.0"}
	for _, r := range retention {
		tag := r.tags.example()
		isFanoutsTag := strings.HasPrefix(tag, "fanout-")
		if r.template == templateAlways || isFanoutsTag {
			continue
		}
		tags = append(tags, tag)
	}
	return tags
}
