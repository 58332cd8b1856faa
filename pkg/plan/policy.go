package plan

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/names/pattern"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ParsePolicies reads a file with one policy per document. Their order matters. Errors have the same form as
// those of Parse.
func ParsePolicies(name string, data []byte) ([]*catalogv1.Policy, []Warning, error) {
	src := &source{name: name}
	docs := src.documents(data)
	if len(src.problems) > 0 {
		return nil, nil, src.err()
	}
	if len(docs) == 0 {
		src.fail(0, "", "is empty; write a policy. To have none, write one with repositories ['**'] and delivery cascade")
	}
	if len(docs) > MaxPolicies {
		src.fail(docs[MaxPolicies].line, "", "has %d policies; at most %d are allowed", len(docs), MaxPolicies)
		return nil, nil, src.err()
	}
	var policies []*catalogv1.Policy
	var warnings []Warning
	total := 0
	names := map[string]int{}
	patterns := map[string]string{}
	for _, doc := range docs {
		p := doc.policy()
		if p == nil {
			continue
		}
		if first, twice := names[p.Name]; twice && p.Name != "" {
			src.fail(doc.line, "metadata.name", "%s is also the name of the policy in line %d; give each policy its own name", quote(p.Name), first)
		}
		names[p.Name] = doc.line
		total += len(p.Repositories)
		if total > maxPatterns {
			src.fail(doc.line, "spec.repositories", "brings the policies to %d patterns, and at most %d are allowed; write fewer, more general patterns", total, maxPatterns)
			break
		}
		for _, text := range p.Repositories {
			warn := func(what string) {
				warnings = append(warnings, Warning{
					File: name,
					Line: doc.line,
					Key:  "spec.repositories",
					Text: "policy " + p.Name + ": " + text + " " + what,
				})
			}
			if first := cmp.Or(patterns[everything], patterns[text]); first != "" {
				warn("has no effect, because the earlier policy " + first + " already matches it")
			}
			if host, _, nested := strings.Cut(text, "/"); nested && strings.Contains(host, ".") && !isPattern(host) {
				warn("matches only repositories whose name begins with " + host + "; if that is the host of the registry, remove it")
			}
		}
		for _, text := range p.Repositories {
			if patterns[text] == "" {
				patterns[text] = p.Name
			}
		}
		policies = append(policies, p)
	}
	if err := src.err(); err != nil {
		return nil, nil, err
	}
	return policies, warnings, nil
}

func (v value) policy() *catalogv1.Policy {
	name, spec, ok := v.head("Policy")
	if !ok {
		return nil
	}
	p := &catalogv1.Policy{Name: name}
	o, ok := spec.object("repositories", "delivery", "maxFreeze", "rolledBack", "approval", "plan")
	if !ok {
		return nil
	}
	if r, found := o.need("repositories", "write patterns such as ['prod/**']"); found {
		for _, item := range r.texts(maxEntries, "write patterns such as ['prod/**']") {
			item.pattern(pattern.Repositories)
			p.Repositories = append(p.Repositories, item.node.Value)
		}
	}
	if d, found := o.need("delivery", "write cascade or staged"); found {
		p.Delivery = d.oneOf("cascade", "staged")
	}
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
	if d, found := o.get("maxFreeze"); found {
		if maxFreeze := d.duration(time.Minute, MaxTime); maxFreeze > 0 {
			p.MaxFreeze = durationpb.New(maxFreeze)
		}
	}
	return p
}
