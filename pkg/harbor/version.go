package harbor

import (
	"context"
	"net/http"
	"strings"
)

// Version returns the version of Harbor, such as v2.15.2. It is empty if Harbor does not accept the login.
func (c *Client) Version(ctx context.Context) (string, error) {
	var info struct {
		Version string `json:"harbor_version"`
	}
	_, err := c.call(ctx, http.MethodGet, "/systeminfo", nil, &info)
	version, _, _ := strings.Cut(info.Version, "-")
	return version, err
}

// ReadOnly reports whether Harbor is in read-only mode. It is false if Harbor does not accept the login.
func (c *Client) ReadOnly(ctx context.Context) (bool, error) {
	var info struct {
		ReadOnly bool `json:"read_only"`
	}
	_, err := c.call(ctx, http.MethodGet, "/systeminfo", nil, &info)
	return info.ReadOnly, err
}
