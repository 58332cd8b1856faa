package tagrules

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// parse reads rules of the form "TEMPLATE NUMBER TAGS REPOSITORIES", separated by semicolons. A pattern that begins with
// ! excludes, and a template that begins with # is disabled. A rule selects untagged artifacts if its template ends with +.
func parse(text string) (retention, immutable []harbor.TagRule) {
	selector := func(pattern, matches, excludes string) []harbor.Selector {
		if rest, found := strings.CutPrefix(pattern, "!"); found {
			return []harbor.Selector{{Decoration: excludes, Pattern: rest}}
		}
		return []harbor.Selector{{Decoration: matches, Pattern: pattern}}
	}
	for one := range strings.SplitSeq(text, ";") {
		var r harbor.TagRule
		var n float64
		tags, repositories := "**", "**"
		_, _ = fmt.Sscan(one, &r.Template, &n, &tags, &repositories) // the last fields may be left out
		r.Template, r.Disabled = strings.CutPrefix(r.Template, "#")
		template, untagged := strings.CutSuffix(r.Template, "+")
		r.Template, r.Params, r.Tags = template, map[string]any{template: n}, selector(tags, "matches", "excludes")
		r.Tags[0].Extras = fmt.Sprintf(`{"untagged":%t}`, untagged != strings.HasPrefix(tags, "!"))
		r.Scope = map[string][]harbor.Selector{"repository": selector(repositories, "repoMatches", "repoExcludes")}
		if r.Template == "immutable" {
			immutable = append(immutable, r)
		} else {
			retention = append(retention, r)
		}
	}
	return retention, immutable
}

func below(drift string, keep int) *config.Config {
	return &config.Config{Fabric: config.Fabric{Parents: []string{"hq-a:7400"}}, Drift: config.Drift{Deleted: drift},
		Subscribe: config.Subscribe{Keep: keep}}
}

func TestJudge(t *testing.T) {
	const advised = "latestPushedK 3 !fanout-pin.*; always 0 fanout-pin.*"
	hq, propagates := &config.Config{}, &config.Config{Publish: config.Publish{Deletes: "propagate"}}
	accepts, repairs := below("accept", 0), below("repair", 0)
	web := func(r Repository) []Repository {
		r.Name, r.Images = "web", [][]string{{"v3", "latest"}, {"v2"}, {"v1"}}
		return []Repository{r}
	}
	plain, pinned, own := web(Repository{}), web(Repository{Pins: true}), []Repository{{Name: "held", Own: true}}
	leaves, attested := web(Repository{Untagged: true}), web(Repository{Attached: []string{"sha256-0a.att"}})
	for _, tt := range []struct {
		name         string
		cfg          *config.Config
		rules        string
		repositories []Repository
		want         []string // for each finding, parts of its text that are separated by |
	}{
		{"the advised rules", accepts, advised, pinned, nil},
		{"the advised rules, before the repositories are known", hq, advised, nil, nil},
		{"a disabled rule", repairs, "#latestPushedK 3", pinned, nil},
		{"a rule for other repositories", repairs, "latestPushedK 3 ** !web", pinned, nil},
		{"only what has no tag is deleted", repairs, "always; latestPushedK 3", pinned, nil},
		{"all that the site has is retained", repairs, "always 0 {v*,fanout-*}", pinned, nil},

		{"own project", hq, "latestPushedK 100", own, []string{"deletes what fanout holds|delete the retention rule"}},
		{"own project, the marker", hq, "always 0 fanout-*", own, []string{"its marker"}},
		{"own project, all is retained", hq, "always", own, nil},
		{"own project, another repository", hq, "latestPushedK 1 ** fanoutd", own, nil},
		{"own project, immutable", hq, "immutable", own, []string{"releasing what it holds"}},

		{"a nightly fight", repairs, advised, plain, []string{"delivers them again|drift.deleted: accept|subscribe.keep: 3"}},
		{"nightly drift", below("report", 0), advised, plain, []string{"reports them as drift"}},
		{"a fight in repositories to come", repairs, "latestPushedK 3 !fanout-* {a/**,b}; always 0 fanout-* {a/**,b}", nil,
			[]string{"matching {a/**,b}|delivers them again"}},
		{"keep removes images first", below("repair", 3), advised, plain, nil},
		{"a fight with keep", below("repair", 4), advised, plain, []string{"delivers them again|most recently pushed 4"}},
		{"fewer than keep", below("accept", 4), advised, plain, []string{"fewer than the 4 images|most recently pushed 4"}},

		{"by age", hq, "nDaysSinceLastPush 30; always 0 fanout-pin.*", plain,
			[]string{"pushed within the last 30 days|newest image|new sites|most recently pushed 1 artifacts"}},
		{"by pulls", propagates, "latestPulledN 5 v* w*; always 0 fanout-pin.* w*", nil,
			[]string{`propagated|add the rule "for the repositories matching w*, retain the most recently pushed 1`}},
		{"by age, with a floor", accepts, "nDaysSinceLastPull 30; " + advised, pinned, nil},
		{"for other tags", accepts, "latestPushedK 3 rel-*; always 0 fanout-pin.*", plain, []string{"newest image"}},
		{"for tags to come", accepts, "latestPushedK 3 rel-*; always 0 fanout-pin.*", nil, nil},
		{"a rule for pins alone deletes all else", hq, "latestPushedK 3 v* api; always 0 fanout-pin.*", nil,
			[]string{"retain always with tags matching fanout-pin.*|newest image"}},

		{"pins are counted and deleted", accepts, "latestPushedK 3 ** w*", pinned, []string{"counts and can delete|" +
			`exclude the tags fanout-*|"for the repositories matching w*, retain always with tags matching fanout-*"`}},
		{"no pins yet", accepts, "latestPushedK 3", plain, []string{"latent|fanout-pin.*"}},
		{"pins in the second repository", hq, "latestPushedK 3", append(web(Repository{}), pinned...), []string{"counts"}},
		{"pins are counted", hq, "latestPushedK 3; always 0 fanout-pin.*", pinned, []string{"counts the tags|exclude"}},
		{"pins are excluded, and so deleted", hq, "latestPushedK 3 !fanout-pin.*", pinned, []string{`" can delete|retain always`}},
		{"holds", accepts, advised, web(Repository{Holds: true}), []string{"fanout-hold.*|exclude the tags fanout-*|matching fanout-*"}},
		{"holds, as advised", accepts, "latestPushedK 3 !fanout-*; always 0 fanout-*", web(Repository{Holds: true}), nil},
		{"some pins look new", hq, advised, web(Repository{Pins: true, Redated: 2}), nil},
		{"pins fill all places", hq, advised, web(Repository{Pins: true, Redated: 3}), []string{"3 pinned images of web|retain 6"}},

		{"untagged images are counted", below("repair", 3), "latestPushedK+ 3 !fanout-pin.*; always 0 fanout-pin.*", leaves,
			[]string{`counts untagged artifacts|tick the box "untagged artifacts"`}},
		{"the defaults of the web page", accepts, "latestPushedK+ 3 v*; always 0 fanout-pin.*", leaves,
			[]string{`counts untagged artifacts|clear the box "untagged artifacts"`}},
		{"no image loses its tag", accepts, "latestPushedK+ 3 v*; always 0 fanout-pin.*", plain, nil},
		{"another rule retains enough", below("repair", 3), "latestPushedK+ 5 v*; " + advised, leaves, nil},
		{"untagged images stay forever", accepts, "latestPushedK 3 !fanout-pin.*; always+ 0 fanout-pin.*", plain,
			[]string{`every untagged image forever|clear the box`}},
		{"the advice names the box", accepts, "nDaysSinceLastPush 7", pinned, []string{
			`excluding fanout-*" with the box "untagged artifacts" ticked`, `matching fanout-*" with the box "untagged artifacts" cleared`}},
		{"attestations are counted", below("repair", 3), advised, attested, []string{"delivers them again|.att|most recently pushed 6"}},
		{"room for attestations", below("repair", 3), "latestPushedK 6 !fanout-pin.*; always 0 fanout-pin.*", attested, nil},
		{"attestations are deleted", below("repair", 3), "latestPushedK 3 v*; always 0 fanout-pin.*", attested, []string{"delivers them again"}},
		{"web/** does not match web", repairs, "latestPushedK 1 ** web/**", plain, nil},
		{"** in braces is *", repairs, "latestPushedK 1 ** {**/web,api}", plain, nil},
		{"! does not negate a class", hq, "latestPushedK 3 v[!0]*; always 0 fanout-pin.*", plain, []string{"newest image"}},

		{"immutable versions", repairs, "immutable 0 v*", pinned, []string{"latent|purges"}},
		{"immutable tags that nobody has", repairs, "immutable 0 rel-*", pinned, nil},
		{"immutable pins", hq, "immutable 0 !{v*,latest}", pinned, []string{"removing the tags fanout-pin.*|exclude fanout-*"}},
		{"immutable holds", repairs, "immutable 0 fanout-h*", web(Repository{Holds: true}), []string{"fanout-hold.*|exclude fanout-*"}},
		{"a moving tag", repairs, "immutable 0 l*", web(Repository{Moving: []string{"latest"}}), []string{"moving tags such as latest"}},
		{"a tag that no longer moves", hq, "immutable 0 l*", web(Repository{Moving: []string{"latest"}}), []string{"latent|purges"}},
		{"a rollback", repairs, "immutable 0 v*", web(Repository{Staged: true}), []string{"blocks rollbacks"}},
		{"keep", below("repair", 3), "immutable 0 v*", plain, []string{"prevents subscribe.keep"}},
		{"a malformed pattern", hq, "latestPushedK 3 ** [", nil, nil},
	} {
		p := Project{Name: "app", Repositories: tt.repositories}
		p.Retention, p.Immutable = parse(tt.rules)
		got := Evaluate(tt.cfg, []Project{p})
		if len(got) != len(tt.want) {
			t.Errorf("%s: got %+v, want %q", tt.name, got, tt.want)
			continue
		}
		for i, f := range got {
			want, latent := strings.CutPrefix(tt.want[i], "latent|")
			for part := range strings.SplitSeq(want, "|") {
				if !strings.Contains(f.Problem+"\n"+f.Fix, part) || f.Latent != latent {
					t.Errorf("%s: got %+v, want %q", tt.name, f, tt.want[i])
				}
			}
		}
	}
}

// sameRules is a Harbor in which all projects have one rule.
type sameRules struct {
	asked  atomic.Int64
	broken string // a project
}

func (h *sameRules) TagRules(_ context.Context, p harbor.ProjectDetails) (retention, immutable []harbor.TagRule, err error) {
	if h.asked.Add(1); p.Name == h.broken {
		return nil, nil, errors.New("no answer")
	}
	retention, immutable = parse("nDaysSinceLastPush 7; always 0 fanout-*")
	return retention, immutable, nil
}

// TestExamine: only projects in use are read, and hundreds with the same rule are one finding.
func TestExamine(t *testing.T) {
	projects, used := make([]harbor.ProjectDetails, 600), Usage{}
	for i := range projects {
		if projects[i].Name = fmt.Sprintf("p%03d", i); i%2 == 0 {
			used[projects[i].Name] = nil
		}
	}
	h := &sameRules{broken: "p598"}
	found, err := Examine(t.Context(), h, &config.Config{}, projects, used)
	if err == nil || err.Error() != "project p598: no answer" || h.asked.Load() != 300 {
		t.Errorf("%v after %d projects", err, h.asked.Load())
	}
	if len(found) != 1 || !strings.HasSuffix(found[0].Where(), "p018 and 289 more") {
		t.Errorf("%+v", found)
	}
}

// TestJudge_Describe: the images of a repository are read only if a rule applies to it.
func TestJudge_Describe(t *testing.T) {
	var read []string
	repository := func(name string) []Repository {
		return []Repository{{Name: name, Describe: func(r *Repository) bool {
			read, r.Images = append(read, r.Name), [][]string{{"1.0"}}
			return true
		}}}
	}
	retention, _ := parse("nDaysSinceLastPush 7")
	found := Evaluate(&config.Config{}, []Project{{"a", nil, nil, repository("free")}, {"b", retention, nil, repository("ruled")}})
	if len(found) == 0 || fmt.Sprint(read) != "[ruled]" {
		t.Errorf("found %+v after reading %v", found, read)
	}
}
