package harbor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

const (
	// systemLevel and projectLevel are the values of Robot.Level and Permission.Kind.
	systemLevel  = "system"
	projectLevel = "project"

	// forever is the duration of an account that does not expire.
	forever = -1
	// expiryNotice is how long before an account's expiry ExpiresSoon begins to return true.
	expiryNotice = 30 * 24 * time.Hour
)

// Access is one action on one kind of resource. The Permission that contains it defines where it applies.
type Access struct {
	Resource string `json:"resource"`
	Action   string `json:"action"`
	Effect   string `json:"effect,omitempty"`
}

// Permission lists what a robot account may do in the system, in one project, or in all projects.
type Permission struct {
	// Kind is "system" or "project".
	Kind string `json:"kind"`
	// Namespace is "/" for the system, the name of a project, or "*" for all projects.
	Namespace string   `json:"namespace"`
	Access    []Access `json:"access"`
}

// Robot is a robot account of the whole Harbor, or of one project.
type Robot struct {
	ID int64 `json:"id,omitempty"`
	// Name includes Harbor's prefix, as in robot$fanout. Only a request that creates the account omits the
	// prefix.
	Name        string `json:"name"`
	Description string `json:"description"`
	Level       string `json:"level"`
	Disable     bool   `json:"disable"`
	// Duration is the lifetime of the account in days. It is -1 if the account does not expire.
	Duration int64 `json:"duration"`
	// ExpiresAt is the time of expiry in seconds since 1970. It is -1 if the account does not expire.
	ExpiresAt   int64        `json:"expires_at,omitempty"`
	Permissions []Permission `json:"permissions"`
	// Updated is when the account or its secret was last changed. Harbor sets it.
	Updated time.Time `json:"update_time,omitzero"`
}

// Usable reports whether the account may log in.
func (r *Robot) Usable() bool {
	if r.Disable {
		return false
	}
	return !r.hasExpiry() || time.Now().Before(time.Unix(r.ExpiresAt, 0))
}

// hasExpiry reports whether the account has a time of expiry.
func (r *Robot) hasExpiry() bool { return r.ExpiresAt > 0 }

// Expiry returns when the account expires. It returns the zero time if the account does not expire.
func (r *Robot) Expiry() time.Time {
	if !r.hasExpiry() {
		return time.Time{}
	}
	return time.Unix(r.ExpiresAt, 0).UTC()
}

// ExpiresSoon reports whether the account has expired, or will within 30 days.
func (r *Robot) ExpiresSoon() bool { return r.hasExpiry() && time.Until(r.Expiry()) < expiryNotice }

// Lacks returns the given rights that the account does not have. A right within projects counts only if the
// account has it for all projects.
func (r *Robot) Lacks(rights []Right) []Right {
	return slices.DeleteFunc(slices.Clone(rights), r.hasRight)
}

// hasRight reports whether one of the account's permissions allows a right.
func (r *Robot) hasRight(right Right) bool {
	kind, namespace := scopeOf(right)
	for _, p := range r.Permissions {
		if p.Kind != kind || p.Namespace != namespace {
			continue
		}
		for _, a := range p.Access {
			if a.Resource == right.Resource && a.Action == right.Action && a.Effect != "deny" {
				return true
			}
		}
	}
	return false
}

// Grant adds rights to r.Permissions. It sends no request.
func (r *Robot) Grant(rights []Right) {
	for _, right := range rights {
		kind, namespace := scopeOf(right)
		i := slices.IndexFunc(r.Permissions, func(p Permission) bool { return p.Kind == kind && p.Namespace == namespace })
		if i < 0 {
			i = len(r.Permissions)
			r.Permissions = append(r.Permissions, Permission{Kind: kind, Namespace: namespace})
		}
		r.Permissions[i].Access = append(r.Permissions[i].Access, Access{Resource: right.Resource, Action: right.Action})
	}
}

// scopeOf returns the Kind and the Namespace of the Permission that contains a right.
func scopeOf(r Right) (kind, namespace string) {
	if r.System {
		return systemLevel, "/"
	}
	return projectLevel, "*"
}

// RobotPrefix returns the prefix of the names of all robot accounts, which an administrator can change. If
// Harbor refuses the request or reports no prefix, it returns the default, "robot$".
func (c *Client) RobotPrefix(ctx context.Context) (string, error) {
	var settings struct {
		Prefix struct {
			Value string `json:"value"`
		} `json:"robot_name_prefix"`
	}

	_, err := c.call(ctx, http.MethodGet, "/configurations", nil, &settings)
	// If Harbor answers with an error status, the default prefix is used. Only other errors are returned.
	var refused *Error
	if errors.As(err, &refused) {
		err = nil
	}
	return cmp.Or(settings.Prefix.Value, "robot$"), err
}

// Robot returns the account with the given name. Pass the name without Harbor's prefix: "fanout" for
// robot$fanout. Robot returns nil if there is no such account.
func (c *Client) Robot(ctx context.Context, name string) (*Robot, error) {
	found, err := collect(list[Robot](ctx, c, "/robots", url.Values{"q": {"name=" + name}}))
	if err != nil || len(found) == 0 {
		return nil, err
	}
	if len(found) > 1 {
		return nil, fmt.Errorf("%s has %d robot accounts with the name %q; choose another name", c.base, len(found), name)
	}
	return &found[0], nil
}

// OwnRobot returns the account with which this client logs in. It returns nil if that is not a system-level
// robot account. The account needs the right to list robots.
func (c *Client) OwnRobot(ctx context.Context) (*Robot, error) {
	for r, err := range list[Robot](ctx, c, "/robots", nil) {
		if err != nil {
			return nil, err
		}
		if r.Name == c.username {
			return &r, nil
		}
	}
	return nil, nil
}

// CreateRobot creates a system-level robot account that does not expire. It returns the account's name with
// Harbor's prefix, and its secret, which Harbor never reveals again.
func (c *Client) CreateRobot(ctx context.Context, name, description string, rights []Right) (login, secret string, err error) {
	r := Robot{Name: name, Description: description, Level: systemLevel, Duration: forever}
	r.Grant(rights)

	var created struct{ Name, Secret string }
	_, err = c.call(ctx, http.MethodPost, "/robots", r, &created)
	if err == nil && created.Secret == "" {
		err = errors.New(c.base + " created the account, but did not send its secret")
	}
	return created.Name, created.Secret, err
}

// UpdateRobot makes an account usable, and writes it to Harbor with the rights in r.Permissions. It enables
// the account, and removes an expiry that is near or past (see ExpiresSoon). It makes these changes in r, too.
// To write r as it is, use StoreRobot.
func (c *Client) UpdateRobot(ctx context.Context, r *Robot) error {
	r.Disable = false
	if r.ExpiresSoon() {
		r.Duration = forever
		r.ExpiresAt = forever
	}
	return c.StoreRobot(ctx, r)
}

// StoreRobot writes r to Harbor without changing any of its fields.
func (c *Client) StoreRobot(ctx context.Context, r *Robot) error {
	_, err := c.call(ctx, http.MethodPut, fmt.Sprintf("/robots/%d", r.ID), r, nil)
	return err
}

// DeleteRobot deletes an account.
func (c *Client) DeleteRobot(ctx context.Context, r *Robot) error {
	_, err := c.call(ctx, http.MethodDelete, fmt.Sprintf("/robots/%d", r.ID), nil, nil)
	return err
}

// RenewSecret lets Harbor generate a new secret for an account, and returns it. The previous secret is no
// longer valid.
func (c *Client) RenewSecret(ctx context.Context, r *Robot) (string, error) {
	var renewed struct {
		Secret string `json:"secret"`
	}
	// An empty secret asks Harbor to generate one.
	_, err := c.call(ctx, http.MethodPatch, fmt.Sprintf("/robots/%d", r.ID), map[string]string{"secret": ""}, &renewed)
	if err == nil && renewed.Secret == "" {
		err = fmt.Errorf("%s renewed the secret of %s, but did not send it", c.base, r.Name)
	}
	return renewed.Secret, err
}
