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
// kind. The Access document is omitted if it has neither roles nor grants.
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
		docs = append(docs, documentOf(KindGroup, g.GetName(), groupSpec(g)))
	}

	hasAccessRules := len(s.Access.GetBindings())+len(s.Access.GetGrants()) > 0
	if hasAccessRules {
		docs = append(docs, documentOf(KindAccess, "access", accessSpec(s.Access)))
	}
	return docs
}

// documentOf returns the document with the given kind and name. spec is encoded as the value of its key
// "spec".
func documentOf(kind, name string, spec any) Document {
	var text bytes.Buffer
	enc := yaml.NewEncoder(&text)
	enc.SetIndent(2)

	// Encoding can't fail, since the document has only strings, lists and maps.
	_ = enc.Encode(struct {
		APIVersion string            `yaml:"apiVersion"`
		Kind       string            `yaml:"kind"`
		Metadata   map[string]string `yaml:"metadata,flow"`
		Spec       any               `yaml:"spec"`
	}{
		APIVersion: plan.APIVersion,
		Kind:       kind,
		Metadata:   map[string]string{"name": name},
		Spec:       spec,
	})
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

// groupSpec returns the value to encode as the spec of a Group document.
func groupSpec(g *catalogv1.GroupConfig) any {
	pull := map[string]any{}
	if rule := g.GetPull().GetPrivate(); rule != "" {
		pull["private"] = rule
	}
	if login := g.GetPull().GetLogin(); login != nil {
		pull["login"] = append([]string{}, login.GetPatterns()...) // an empty list is written, too
	}

	// groupconfig.Keys lists further keys of a Group document, such as "maxOffline". Those that this document
	// sets are written directly under "spec".
	keys := map[string]any{}
	for _, key := range groupconfig.Keys {
		if value := key.ValueIn(g); value != nil {
			keys[key.Name] = value
		}
	}

	return struct {
		Groups           []string `yaml:"groups,flow"`
		DisplayName      string   `yaml:"displayName,omitempty"`
		groupconfig.Spec `yaml:",inline"`
		Pull             map[string]any `yaml:"pull,flow,omitempty"`
		Keys             map[string]any `yaml:",inline"`
	}{
		Groups:      g.GetGroups(),
		DisplayName: g.GetDisplayName(),
		Spec:        groupconfig.SpecOf(g.GetValues()),
		Pull:        pull,
		Keys:        keys,
	}
}

// budgetSpec returns the value to encode as the spec of a Budget document.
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
	}{
		Groups:        b.GetGroups(),
		Selector:      selector,
		Timezone:      b.GetTimezone(),
		UrgentExceeds: b.GetUrgentExceeds(),
		Link:          scheduleSpec(b.GetLink()),
		Children:      scheduleSpec(b.GetChildren()),
	}
}

// minutesPerDay is the end of a period that lasts until midnight.
const minutesPerDay = 24 * 60

// periodSpec is one period of a budget's schedule, as it is written in a file.
type periodSpec struct {
	Days any    `yaml:"days,omitempty"` // one string or a list; it is omitted for the whole week
	From string `yaml:"from,omitempty"` // From and To are omitted for the whole day
	To   string `yaml:"to,omitempty"`
	Rate string `yaml:"rate"`
}

// scheduleSpec returns the periods of a budget's schedule as they are written in a file.
func scheduleSpec(periods []*catalogv1.RatePeriod) (list flowList) {
	for _, p := range periods {
		period := periodSpec{Days: daysSpec(p), Rate: exactRateText(p)}
		isWholeDay := p.GetFrom() == 0 && p.GetTo() == minutesPerDay
		if !isWholeDay {
			period.From = budget.FormatMinute(p.GetFrom())
			period.To = budget.FormatMinute(p.GetTo())
		}
		list = append(list, period)
	}
	return list
}

// daysSpec returns the days of a period: nil for the whole week, a string for one day or one range of days, and
// otherwise a list of such strings.
func daysSpec(p *catalogv1.RatePeriod) any {
	days := budget.FormatDays(p.GetDays())
	switch {
	case len(days) > 1:
		return days
	case len(days) == 1 && days[0] != "Mon-Sun":
		return days[0]
	}
	return nil
}

// exactRateText returns the rate of a period as a text from which the same rate is read again.
func exactRateText(p *catalogv1.RatePeriod) string {
	text := budget.FormatRate(p.GetRate())
	parsed, err := budget.ParseRate(text)
	if err != nil || parsed != p.GetRate() { // FormatRate has rounded the rate
		return fmt.Sprint(p.GetRate(), "bps")
	}
	return text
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
		Require      []string `yaml:"require,flow,omitempty"`
		Plan         string   `yaml:"plan,omitempty"`
		Approval     string   `yaml:"approval,omitempty"`
		RolledBack   string   `yaml:"rolledBack,omitempty"`
		MaxFreeze    string   `yaml:"maxFreeze,omitempty"`
	}{
		Repositories: p.GetRepositories(),
		Delivery:     p.GetDelivery(),
		Require:      p.GetRequire(),
		Plan:         p.GetPlan(),
		Approval:     p.GetApproval(),
		RolledBack:   p.GetRolledBack(),
		MaxFreeze:    maxFreeze,
	}
}

// durationText returns a duration as people write it, such as "36h" in place of "36h0m0s".
func durationText(d time.Duration) string {
	withoutSeconds := strings.Replace(d.String(), "m0s", "m", 1)
	return strings.Replace(withoutSeconds, "h0m", "h", 1)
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
		LimitPasswords    bool     `yaml:"limitPasswords,omitempty"`
	}{AllowSelfApproval: a.GetAllowSelfApproval(), LimitPasswords: a.GetLimitPasswords()}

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
