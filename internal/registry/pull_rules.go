package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// Look resolves a tag or a digest like Resolve, and also reports whether a rule of the registry forbids
// pulling the manifest, for example because it is vulnerable or unsigned. Look does not count as a pull. There
// are three outcomes:
//
//   - The manifest may be pulled: only desc is set.
//   - A rule forbids the pull: refusal is an ErrPullRule, and err is nil. desc is also set if Harbor's own API,
//     to which the rule does not apply, provides the digest.
//   - The lookup has failed: only err is set.
func (c *Client) Look(ctx context.Context, repo, reference string) (desc *Descriptor, refusal, err error) {
	return c.resolveWithRefusal(ctx, repo, reference, c.pullScopes(repo))
}

// CheckPull returns nil if the registry would let the client pull a manifest. It does not count as a pull.
func (c *Client) CheckPull(ctx context.Context, repo, reference string) error {
	if err := checkReference(repo, reference); err != nil {
		return err
	}
	_, err := c.resolveByPull(ctx, repo, reference, c.pullScopes(repo))
	return err
}

// PullRules describes the settings of a Harbor project that can forbid a pull.
type PullRules struct {
	// Scanned means that only scanned images without severe vulnerabilities are served.
	Scanned bool
	// Signed means that only signed images are served.
	Signed bool
	// ScanOnPush means that each push of a manifest starts a scan, which discards the report of the previous
	// scan.
	ScanOnPush bool
}

// PullRules returns the rules of a repository's project. For a registry other than Harbor, it returns no
// rules.
func (c *Client) PullRules(ctx context.Context, repo string) (PullRules, error) {
	if !c.isHarbor {
		return PullRules{}, nil
	}
	project, _, err := c.splitProject(repo)
	if err != nil {
		return PullRules{}, err
	}

	var answer struct{ Metadata map[string]string }
	err = c.getJSON(ctx, call{
		op:     OpFindProject,
		repo:   repo,
		path:   harborAPI + "/projects/" + url.PathEscape(project),
		header: http.Header{"X-Is-Resource-Name": {"true"}}, // Harbor would take a name of digits for an ID.
	}, &answer)

	isOn := func(key string) bool { return answer.Metadata[key] == "true" }
	return PullRules{
		Scanned:    isOn("prevent_vul"),
		Signed:     isOn("enable_content_trust") || isOn("enable_content_trust_cosign"),
		ScanOnPush: isOn("auto_scan"),
	}, err
}

// rescanAfter is how long EnsureScan waits after a failed scan before it starts another.
const rescanAfter = 10 * time.Minute

// EnsureScan asks Harbor to scan an image for vulnerabilities if the image was never scanned, or if its scan
// has failed at least rescanAfter ago. It reports whether a scan is running. It never replaces a report,
// because Harbor refuses pulls during a scan. It returns ErrUnsupported for other registries.
func (c *Client) EnsureScan(ctx context.Context, repo, digest string) (running bool, err error) {
	if !c.isHarbor {
		return false, fmt.Errorf("scan %s@%s: %w", repo, digest, ErrUnsupported)
	}
	path, pathErr := c.harborArtifactPath(repo, digest)
	if err := errors.Join(pathErr, checkDigest(repo, digest)); err != nil {
		return false, err
	}

	var artifact struct {
		Scans map[string]struct {
			Status string    `json:"scan_status"`
			Ended  time.Time `json:"end_time"`
		} `json:"scan_overview"`
	}
	req := call{op: OpLookUp, repo: repo, ref: digest, path: path + "?with_scan_overview=true"}
	if err := c.getJSON(ctx, req, &artifact); err != nil {
		return false, err
	}

	// A new scan is needed only if there is no scan, or if all scans have failed long enough ago.
	for _, scan := range artifact.Scans {
		switch scan.Status {
		case "Pending", "Scheduled", "Running":
			return true, nil
		case "Error":
			// Harbor also reports this status if the scanned copy of the image was deleted. The scan has no end time
			// then, so it is repeated at once.
			if failedRecently := time.Since(scan.Ended) < rescanAfter; failedRecently {
				return false, nil
			}
		default:
			return false, nil // The scan has ended in another way, and its report must not be replaced.
		}
	}

	if err := c.startScan(ctx, repo, digest, path); err != nil {
		return false, err
	}
	return true, nil
}

// startScan starts a scan of the image at artifactPath in Harbor's API. A conflict counts as success, because it
// means that another scan has just begun.
func (c *Client) startScan(ctx context.Context, repo, digest, artifactPath string) error {
	resp, err := c.do(ctx, call{
		op:         OpLookUp,
		repo:       repo,
		ref:        digest,
		method:     http.MethodPost,
		basicAuth:  true,
		path:       artifactPath + "/scan",
		okStatuses: []int{http.StatusAccepted, http.StatusConflict},
	})
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}

// getJSON sends req as a GET request to Harbor's API, and decodes the response into out.
func (c *Client) getJSON(ctx context.Context, req call, out any) error {
	req.method = http.MethodGet
	req.basicAuth = true
	req.okStatuses = []int{http.StatusOK}

	resp, err := c.do(ctx, req)
	if err != nil {
		return err
	}
	defer closeBody(resp)
	return c.decodeJSON(ctx, req, resp, out)
}
