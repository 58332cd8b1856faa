package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
)

// TagRule is a rule for tag retention or for immutable tags.
type TagRule struct {
	Disabled bool `json:"disabled"`
	// Template names what a retention rule retains, such as latestPushedK. Params contains the count or the
	// days that the template needs, as in {"latestPushedK": 10}.
	Template string         `json:"template"`
	Params   map[string]any `json:"params"`
	Tags     []Selector     `json:"tag_selectors"`
	// Scope contains the selectors of repositories under the key "repository". They are matched against names
	// without the project.
	Scope map[string][]Selector `json:"scope_selectors"`
}

// Selector selects tags or repositories by their names.
type Selector struct {
	// Decoration is "matches" or "excludes" for tags, and "repoMatches" or "repoExcludes" for repositories.
	Decoration string `json:"decoration"`
	Pattern    string `json:"pattern"`
	// Extras is a JSON object. In a retention rule, it contains the state of the checkbox "untagged
	// artifacts", as in {"untagged": true}.
	Extras string `json:"extras,omitempty"`
}

// ProjectDetails is a project with its settings.
type ProjectDetails struct {
	Project
	Metadata struct {
		// Public is "true" if anybody may pull.
		Public string `json:"public"`
		// Retention is the ID of the project's retention policy. It is empty if the project has none.
		Retention string `json:"retention_id"`
	} `json:"metadata"`
}

// ProjectDetails lists the projects that the account may see, with their settings.
func (c *Client) ProjectDetails(ctx context.Context) ([]ProjectDetails, error) {
	return collect(list[ProjectDetails](ctx, c, "/projects", nil))
}

// TagRules returns the retention rules and the rules for immutable tags of a project, each in the order in
// which Harbor displays them.
func (c *Client) TagRules(ctx context.Context, p ProjectDetails) (retention, immutable []TagRule, err error) {
	var policy struct{ Rules []TagRule }
	if id := p.Metadata.Retention; id != "" {
		if _, err := c.call(ctx, http.MethodGet, "/retentions/"+url.PathEscape(id), nil, &policy); err != nil {
			return nil, nil, err
		}
	}

	immutable, err = collect(list[TagRule](ctx, c, fmt.Sprintf("/projects/%d/immutabletagrules", p.ID), nil))
	return policy.Rules, immutable, err
}
