package plan

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/verifier"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ParsePolicies reads a file with one policy per document. A policy has the rules for some repositories. The
// order of the policies matters, since the first policy that matches a repository applies. Errors have the
// same form as the errors of Parse.
func ParsePolicies(name string, data []byte) ([]*catalogv1.Policy, []Warning, error) {
	src := &source{name: name}
	docs := src.documents(data)
	if len(src.errors) > 0 {
		return nil, nil, src.err()
	}
	if len(docs) == 0 {
		src.fail(noLine, noKey, "is empty; write a policy. To have none, write one with repositories ['**'] and delivery cascade")
	}
	if len(docs) > MaxPolicies {
		src.fail(docs[MaxPolicies].line, noKey, "has %d policies; at most %d are allowed", len(docs), MaxPolicies)
		return nil, nil, src.err()
	}

	policies, warnings := readPolicies(src, docs)
	if err := src.err(); err != nil {
		return nil, nil, err
	}
	return policies, warnings, nil
}

// readPolicies reads the documents of src, and checks each policy against the earlier ones. It adds its errors
// to src.
func readPolicies(src *source, docs []value) (policies []*catalogv1.Policy, warnings []Warning) {
	patternCount := 0
	nameLines := map[string]int{}
	earlier := patternOwners{}
	for _, doc := range docs {
		policy := doc.policy()
		if policy == nil {
			continue
		}

		hasName := policy.Name != "" // a missing or invalid name already has its error
		if first, twice := nameLines[policy.Name]; twice && hasName {
			src.fail(doc.line, "metadata.name",
				"%s is also the name of the policy in line %d; give each policy its own name", quote(policy.Name), first)
		}
		nameLines[policy.Name] = doc.line

		patternCount += len(policy.Repositories)
		if patternCount > maxPatterns {
			src.fail(doc.line, "spec.repositories",
				"brings the policies to %d patterns, and at most %d are allowed; write fewer, more general patterns",
				patternCount, maxPatterns)
			break
		}

		warnings = append(warnings, patternWarnings(doc, policy, earlier)...)
		earlier.add(policy)
		policies = append(policies, policy)
	}
	return policies, warnings
}

// patternOwners maps each pattern of repositories to the name of the first policy that has it.
type patternOwners map[string]string

// add makes policy the owner of each of its patterns that has none yet.
func (o patternOwners) add(policy *catalogv1.Policy) {
	for _, text := range policy.Repositories {
		if o[text] == "" {
			o[text] = policy.Name
		}
	}
}

// patternWarnings returns a warning for each likely mistake in the patterns of policy, which was read from
// doc. earlier has the patterns of the policies before it.
func patternWarnings(doc value, policy *catalogv1.Policy, earlier patternOwners) (warnings []Warning) {
	for _, text := range policy.Repositories {
		for _, mistake := range patternMistakes(text, earlier) {
			warnings = append(warnings, Warning{
				File: doc.src.name,
				Line: doc.line,
				Key:  "spec.repositories",
				Text: "policy " + policy.Name + ": " + text + " " + mistake,
			})
		}
	}
	return warnings
}

// patternMistakes describes the likely mistakes in text, which is a pattern of repositories.
func patternMistakes(text string, earlier patternOwners) (mistakes []string) {
	// An earlier policy hides the pattern if it has "**" or the same pattern.
	if first := cmp.Or(earlier[matchAllPattern], earlier[text]); first != "" {
		mistakes = append(mistakes, "has no effect, because the earlier policy "+first+" already matches it")
	}

	host, _, hasSlash := strings.Cut(text, "/")
	looksLikeHost := hasSlash && strings.Contains(host, ".") && !isPattern(host)
	if looksLikeHost {
		mistakes = append(mistakes,
			"matches only repositories whose name begins with "+host+"; if that is the host of the registry, remove it")
	}
	return mistakes
}

// policy reads one Policy document, and adds its errors to the source. It returns nil if the document has
// another kind, or if its spec can't be read as a mapping. A policy with invalid values is still returned.
func (v value) policy() *catalogv1.Policy {
	name, spec, ok := v.header("Policy")
	if !ok {
		return nil
	}
	p := &catalogv1.Policy{Name: name}
	o, ok := spec.object("repositories", "delivery", "maxFreeze", "rolledBack", "approval", "plan", "require")
	if !ok {
		return nil
	}

	if r, found := o.require("repositories", "write patterns such as ['prod/**']"); found {
		for _, item := range r.texts(maxEntries, "write patterns such as ['prod/**']") {
			item.checkPattern(pattern.Repositories)
			p.Repositories = append(p.Repositories, item.node.Value)
		}
	}

	// With cascade, a push reaches every group at once. With staged, its tag waits for a promotion.
	if d, found := o.require("delivery", "write cascade or staged"); found {
		p.Delivery = d.oneOf("cascade", "staged")
	}
	// With refuse, a release that was rolled back can't be promoted again. By default, that needs a confirmation.
	if d, found := o.get("rolledBack"); found {
		p.RolledBack = d.oneOf("refuse")
	}
	if d, found := o.get("approval"); found {
		p.Approval = d.oneOf("required")
		if p.Approval != "" && p.Delivery == "cascade" {
			d.fail("is required, but with delivery cascade a push reaches every group at once; write delivery: staged")
		}
	}

	if d, found := o.get("plan"); found {
		p.Plan = d.name()
	}
	if d, found := o.get("require"); found {
		for _, item := range d.texts(verifier.MaxRequired, "write the names of verifiers, such as [signed]") {
			p.Require = append(p.Require, item.name())
		}
	}
	if d, found := o.get("maxFreeze"); found {
		if maxFreeze := d.duration(time.Minute, MaxTime); maxFreeze > 0 {
			p.MaxFreeze = durationpb.New(maxFreeze)
		}
	}
	return p
}
