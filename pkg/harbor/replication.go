package harbor

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Registry is a registry that Harbor knows as a source or a destination for replication rules.
type Registry struct {
	// ID is 0 for the Harbor that has the rule.
	ID   int64  `json:"id"`
	Name string `json:"name"`
	// Type is harbor, docker-registry, docker-hub and so on.
	Type     string `json:"type"`
	URL      string `json:"url"`
	Insecure bool   `json:"insecure"`
}

// These are the values of Filter.Type.
const (
	FilterName     = "name"
	FilterTag      = "tag"
	FilterLabel    = "label"
	FilterResource = "resource"
)

// Filter selects what a rule replicates.
type Filter struct {
	Type string `json:"type"`
	// Value is a pattern, a type of resource, or a list of labels.
	Value any `json:"value"`
	// Decoration is "excludes" if the rule skips the images that match.
	Decoration string `json:"decoration,omitempty"`
}

// Excludes reports whether the rule skips the images that match the filter, instead of selecting them.
func (f Filter) Excludes() bool { return f.Decoration == "excludes" }

// Text returns the value as one string. The elements of a list are separated by commas.
func (f Filter) Text() string { return strings.Join(f.List(), ", ") }

// List returns the elements of the value. Only a label filter can have more than one.
func (f Filter) List() []string {
	list, isList := f.Value.([]any)
	if !isList && f.Value != nil {
		list = []any{f.Value}
	}

	words := make([]string, len(list))
	for i, v := range list {
		words[i] = fmt.Sprint(v)
	}
	return words
}

// These are the values of Trigger.Type.
const (
	TriggerManual    = "manual"
	TriggerScheduled = "scheduled"
	TriggerEvent     = "event_based"
)

// Trigger defines when a rule runs.
type Trigger struct {
	Type     string `json:"type"`
	Settings struct {
		// Cron has six fields, beginning with seconds, in UTC.
		Cron string `json:"cron"`
	} `json:"trigger_settings"`
}

// Policy is a replication rule, which Harbor's API calls a policy. It is unrelated to fanout's policies. A
// rule either pushes from the Harbor that has it, or pulls into it.
type Policy struct {
	ID          int64  `json:"id"`
	Name        string `json:"name"`
	Description string `json:"description"`
	// Created is the zero time if Harbor does not report it.
	Created time.Time `json:"creation_time,omitzero"`

	Source      Registry `json:"src_registry"`
	Destination Registry `json:"dest_registry"`

	// Namespace replaces the first Replace parts of each repository name at the destination. If Replace is
	// negative or nil, it replaces all parts but the last. If Namespace is empty, the names do not change. For
	// example, the Namespace "mirror" turns a/b/c into mirror/b/c if Replace is 1, and into mirror/c if it is
	// -1.
	Namespace string `json:"dest_namespace"`
	Replace   *int   `json:"dest_namespace_replace_count"`

	Trigger Trigger  `json:"trigger"`
	Filters []Filter `json:"filters"`
	// Deletion and ReplicateDeletion mean the same. Versions of Harbor differ in which one they set.
	Deletion          bool `json:"deletion"`
	ReplicateDeletion bool `json:"replicate_deletion"`

	// Override is true if the rule overwrites a tag that the destination already has.
	Override bool `json:"override"`
	Enabled  bool `json:"enabled"`
	// Speed is the bandwidth limit of each transfer, in units of 1024 bits per second. There is no limit if it
	// is 0 or less.
	Speed int `json:"speed"`
}

// Pulls reports whether the rule fetches images into the Harbor that has it. That Harbor has the ID 0, so any
// other source is a remote registry.
func (p *Policy) Pulls() bool { return p.Source.ID != 0 }

// Replaces returns the number of leading parts of a name that Namespace replaces. A negative number means all
// parts but the last.
func (p *Policy) Replaces() int {
	if p.Replace == nil {
		return -1
	}
	return *p.Replace
}

// Deletes reports whether deletions are replicated.
func (p *Policy) Deletes() bool { return p.Deletion || p.ReplicateDeletion }

// Execution is one run of a rule.
type Execution struct {
	ID       int64 `json:"id"`
	PolicyID int64 `json:"policy_id"`
	// Status is InProgress, Succeed, Failed or Stopped.
	Status  string    `json:"status"`
	Message string    `json:"status_text"`
	Trigger string    `json:"trigger"`
	Started time.Time `json:"start_time"`
	Ended   time.Time `json:"end_time"`
	// Total, Failed and InProgress count the tasks, into which Harbor divides the run.
	Total      int `json:"total"`
	Failed     int `json:"failed"`
	InProgress int `json:"in_progress"`
}

// retryTime is the longest time between the failure of a task and Harbor's next attempt. Harbor makes three
// attempts.
const retryTime = 2 * time.Minute

// MayWrite reports whether a run may still change the destination. A failed run may do so for another
// retryTime, because Harbor reports the run as failed while a task waits for its next attempt.
func (e *Execution) MayWrite(now time.Time) bool {
	if e.Status == "InProgress" {
		return true
	}
	hasFailedTasks := e.Status == "Failed" && e.Total > 0
	return hasFailedTasks && now.Sub(e.Ended) < retryTime
}

// Policies returns the replication rules, with their endpoints.
func (c *Client) Policies(ctx context.Context) ([]Policy, error) {
	return collect(list[Policy](ctx, c, "/replication/policies", nil))
}

// Executions returns the runs of a rule, newest first.
func (c *Client) Executions(ctx context.Context, policyID int64) iter.Seq2[Execution, error] {
	return list[Execution](ctx, c, "/replication/executions", url.Values{"policy_id": {strconv.FormatInt(policyID, 10)}})
}

// SetEnabled enables or disables a replication rule, and changes nothing else in it.
func (c *Client) SetEnabled(ctx context.Context, policyID int64, enabled bool) error {
	return c.updateRule(ctx, policyID, func(description string) (bool, string) { return enabled, description })
}

// updateRule sets the enabled flag and the description of a rule with a single write. change gets the current
// description and returns both new values. If they are the same as the old values, nothing is written.
func (c *Client) updateRule(ctx context.Context, policyID int64, change func(string) (enabled bool, description string)) error {
	// The rule is decoded into a map, so that the update keeps the keys that this package does not know.
	path := "/replication/policies/" + strconv.FormatInt(policyID, 10)
	rule := map[string]any{}
	if _, err := c.call(ctx, http.MethodGet, path, nil, &rule); err != nil {
		return err
	}

	// Harbor omits these keys if the description is empty or the rule is disabled.
	oldDescription, _ := rule["description"].(string)
	wasEnabled, _ := rule["enabled"].(bool)
	enabled, description := change(oldDescription)
	if enabled == wasEnabled && description == oldDescription {
		return nil
	}

	rule["enabled"] = enabled
	rule["description"] = description
	// Harbor has two keys for the replication of deletions, but reads only "deletion" in an update.
	if rule["replicate_deletion"] == true {
		rule["deletion"] = true
	}
	_, err := c.call(ctx, http.MethodPut, path, rule, nil)
	return err
}

// Registries returns all registries that a Harbor knows, including those that no rule uses.
func (c *Client) Registries(ctx context.Context) ([]Registry, error) {
	return collect(list[Registry](ctx, c, "/registries", nil))
}

// ExternalURL returns the address that a Harbor gives to its users. It returns "" if Harbor does not report
// it.
func (c *Client) ExternalURL(ctx context.Context) (string, error) {
	var info struct {
		URL string `json:"external_url"`
	}
	_, err := c.call(ctx, http.MethodGet, "/systeminfo", nil, &info)
	return info.URL, err
}

// Repositories returns the names of all repositories that the account may see.
func (c *Client) Repositories(ctx context.Context) ([]string, error) {
	type repository struct{ Name string }
	var names []string
	for r, err := range list[repository](ctx, c, "/repositories", nil) {
		if err != nil {
			return nil, err
		}
		names = append(names, r.Name)
	}
	return names, nil
}
