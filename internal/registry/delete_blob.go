package registry

import (
	"context"
	"net/http"
)

// DeleteBlob deletes a blob from a repository, so that it can be pushed again. Use it only for damaged blobs.
// Deleting a missing blob succeeds.
//
// It returns ErrUnsupported if the registry can't delete blobs. It also returns ErrUnsupported for Harbor,
// whose database would still list the blob. In Harbor, the operator must repair the storage.
func (c *Client) DeleteBlob(ctx context.Context, repo, digest string) error {
	if err := checkDigest(repo, digest); err != nil {
		return err
	}

	req := c.blobCall(OpDeleteBlob, repo, digest, http.MethodDelete)
	if c.isHarbor {
		return &Error{
			Op:         string(req.op),
			Repository: repo,
			Reference:  digest,
			Message:    "Harbor's database would still list the blob",
			kind:       ErrUnsupported,
		}
	}

	req.scopes = c.deleteScopes(repo)
	req.okStatuses = []int{http.StatusOK, http.StatusAccepted, http.StatusNoContent, http.StatusNotFound}
	resp, err := c.do(ctx, req)
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}
