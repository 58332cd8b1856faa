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
	release, _, _ := strings.Cut(info.Version, "-")
	return release, err
}
