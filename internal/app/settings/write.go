package settings

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/pkg/plan"
)

// Document is one setting as a YAML document, in the form that a Reader accepts.
type Document struct {
	Kind, Name string
	Text       string
}

// Documents returns all settings as documents. They are grouped by kind, and keep their order within each
// kind.
func (s Settings) Documents() (docs []Document) {
	for _, b := range s.Budgets {
		docs = append(docs, documentOf(KindBudget, b.GetName(), budgetSpec(b)))
	}
	for _, p := range s.Policies {
		docs = append(docs, documentOf(KindPolicy, p.GetName(), policySpec(p)))
	}
	for _, p := range s.Plans {
		docs = append(docs, Document{KindPlan, p.Name, string(p.Text)})
	}
	for _, g := range s.Groups {
		pull := map[string]any{}
		if rule := g.GetPull().GetPrivate(); rule != "" {
			pull["private"] = rule
		}
		if login := g.GetPull().GetLogin(); login != nil {
			pull["login"] = append([]string{}, login.GetPatterns()...)
		}
		keys := map[string]any{}
		for _, key := range groupconfig.Keys {
			if value := key.In(g); value != nil {
				keys[key.Name] = value
			}
		}
		docs = append(docs, documentOf(KindGroup, g.GetName(), struct {
			Groups           []string `yaml:"groups,flow"`
			DisplayName      string   `yaml:"displayName,omitempty"`
			groupconfig.Spec `yaml:",inline"`
			Pull             map[string]any `yaml:"pull,flow,omitempty"`
			Keys             map[string]any `yaml:",inline"`
		}{g.GetGroups(), g.GetDisplayName(), groupconfig.SpecOf(g.GetValues()), pull, keys}))
	}
	if a := s.Access; len(a.GetBindings())+len(a.GetGrants()) > 0 {
		docs = append(docs, documentOf(KindAccess, "access", accessSpec(a)))
	}
	return docs
}

// documentOf returns the document with the given kind and name. spec is encoded as the value of its key
// "spec".
func documentOf(kind, name string, spec any) Document {
	var text bytes.Buffer
	enc := yaml.NewEncoder(&text)
	enc.SetIndent(2)
	_ = enc.Encode(struct { // it has only strings, lists and maps
		APIVersion string            `yaml:"apiVersion"`
		Kind       string            `yaml:"kind"`
		Metadata   map[string]string `yaml:"metadata,flow"`
		Spec       any               `yaml:"spec"`
	}{plan.APIVersion, kind, map[string]string{"name": name}, spec})
	return Document{kind, name, text.String()}
}

// flowList is a list whose items are written in YAML's flow style, on one line each. So a comparison by lines
// displays whole items.
type flowList []any

// MarshalYAML implements yaml.Marshaler.
func (l flowList) MarshalYAML() (any, error) {
	var n yaml.Node
	err := n.Encode([]any(l))
	for _, item := range n.Content {
		item.Style = yaml.FlowStyle
	}
	return &n, err
}

func budgetSpec(b *catalogv1.Budget) any {
	var selector map[string]map[string]string
	if len(b.GetMatchLabels()) > 0 {
		selector = map[string]map[string]string{"matchLabels": b.GetMatchLabels()}
	}

	return struct {
		Groups        []string                     `yaml:"groups,flow,omitempty"`
		Selector      map[string]map[string]string `yaml:"selector,flow,omitempty"`
		Timezone      string                       `yaml:"timezone,omitempty"`
		UrgentExceeds bool                         `yaml:"urgentExceeds,omitempty"`
		Link          flowList                     `yaml:"link,omitempty"`
		Children      flowList                     `yaml:"children,omitempty"`
	}{b.GetGroups(), selector, b.GetTimezone(), b.GetUrgentExceeds(), scheduleSpec(b.GetLink()), scheduleSpec(b.GetChildren())}
}

func scheduleSpec(periods []*catalogv1.RatePeriod) (list flowList) {
	for _, p := range periods {
		var period struct {
			Days any    `yaml:"days,omitempty"`
			From string `yaml:"from,omitempty"`
			To   string `yaml:"to,omitempty"`
			Rate string `yaml:"rate"`
		}

		if days := budget.FormatDays(p.GetDays()); len(days) > 1 {
			period.Days = days
		} else if len(days) == 1 && days[0] != "Mon-Sun" {
			period.Days = days[0]
		}
		if p.GetFrom() > 0 || p.GetTo() != 24*60 {
			period.From = budget.FormatMinute(p.GetFrom())
			period.To = budget.FormatMinute(p.GetTo())
		}

		period.Rate = budget.FormatRate(p.GetRate())
		if rate, err := budget.ParseRate(period.Rate); err != nil || rate != p.GetRate() { // it was rounded
			period.Rate = fmt.Sprint(p.GetRate(), "bps")
		}
		list = append(list, period)
	}
	return list
}

// policySpec returns the value to encode as the spec of a Policy document.
func policySpec(p *catalogv1.Policy) any {
	maxFreeze := ""
	if p.GetMaxFreeze() != nil {
		maxFreeze = durationText(p.GetMaxFreeze().AsDuration())
	}

	return struct {
		Repositories []string `yaml:"repositories,flow"`
		Delivery     string   `yaml:"delivery"`
		Plan         string   `yaml:"plan,omitempty"`
		Approval     string   `yaml:"approval,omitempty"`
		RolledBack   string   `yaml:"rolledBack,omitempty"`
		MaxFreeze    string   `yaml:"maxFreeze,omitempty"`
	}{p.GetRepositories(), p.GetDelivery(), p.GetPlan(), p.GetApproval(), p.GetRolledBack(), maxFreeze}
}

// durationText returns a duration as people write it, such as "36h" in place of "36h0m0s".
func durationText(d time.Duration) string {
	return strings.Replace(strings.Replace(d.String(), "m0s", "m", 1), "h0m", "h", 1)
}

// accessSpec returns the value to encode as the spec of the Access document.
func accessSpec(a *catalogv1.Access) any {
	// entry is an item of any of the three lists. Each list uses only some of the fields.
	type entry struct {
		Role         string   `yaml:"role,omitempty"`
		Names        []string `yaml:"names,omitempty"`
		Users        []string `yaml:"users,omitempty"`
		Teams        []string `yaml:"teams,omitempty"`
		Groups       []string `yaml:"groups,omitempty"`
		Repositories []string `yaml:"repositories,omitempty"`
	}
	spec := struct {
		Bindings          flowList `yaml:"bindings,omitempty"`
		Grants            flowList `yaml:"grants,omitempty"`
		People            flowList `yaml:"people,omitempty"`
		AllowSelfApproval bool     `yaml:"allowSelfApproval,omitempty"`
	}{AllowSelfApproval: a.GetAllowSelfApproval()}

	for _, b := range a.GetBindings() {
		spec.Bindings = append(spec.Bindings,
			entry{
				Role:         b.GetRole(),
				Users:        b.GetUsers(),
				Teams:        b.GetTeams(),
				Groups:       b.GetGroups(),
				Repositories: b.GetRepositories(),
			})
	}
	for _, g := range a.GetGrants() {
		spec.Grants = append(spec.Grants, entry{Groups: g.GetGroups(), Repositories: g.GetRepositories()})
	}
	for _, p := range a.GetPeople() {
		spec.People = append(spec.People, entry{Names: p.GetNames()})
	}
	return spec
}
