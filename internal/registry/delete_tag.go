package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Some registries, such as version 2.8 of the distribution registry, delete manifests only by digest,
// together with all their tags. There, the tag is first moved to a placeholder: a manifest that no other tag
// has, so that deleting it deletes only this tag. A placeholder must never be taken for an image, so Resolve
// and Manifest report a tag with its placeholder as missing.

// deletionRefusalTTL is how long a registry's refusal to delete manifests is remembered.
const deletionRefusalTTL = 10 * time.Minute

// placeholder returns an empty index, which needs no blob. The one without a tag is used to check that
// manifests can be deleted. All versions of fanout must agree on its bytes.
func placeholder(repo, tag string) Manifest {
	content := fmt.Appendf(nil,
		`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"io.fanout.deleted":%q}}`,
		MediaTypeOCIIndex, repo+":"+tag)
	return Manifest{MediaType: MediaTypeOCIIndex, Digest: DigestOf(content), Content: content}
}

// IsPlaceholder reports whether a digest is that of a tag's placeholder. If the tag is empty, it reports
// whether the digest is that of the manifest with which the client tests deletion.
func IsPlaceholder(repo, tag, digest string) bool { return digest == placeholder(repo, tag).Digest }

// DeleteTag deletes a tag, but not the manifest and its other tags. It returns ErrUnsupported if the registry
// can't do that, or has deletion disabled.
func (c *Client) DeleteTag(ctx context.Context, repo, tag string) error {
	if err := checkReference(repo, tag); err != nil {
		return err
	}
	if ValidDigest(tag) {
		return fmt.Errorf("delete tag %s@%s: a digest is not a tag: %w", repo, tag, ErrInvalid)
	}
	req := c.deletion(OpDeleteTag, repo, tag)
	if c.isHarbor {
		path, err := c.harborArtifactPath(repo, tag)
		if err != nil {
			return err
		}
		req.path = path + "/tags/" + tag
		req.basicAuth = true
	}
	resp, err := c.do(ctx, req)
	var e *Error
	if errors.As(err, &e) && !errors.Is(err, ErrReadOnly) &&
		(errors.Is(err, ErrUnsupported) || e.Status == http.StatusBadRequest && !c.isHarbor) {
		if c.isHarbor {
			return c.markDeletionUnsupported(e)
		}
		return c.deleteByPlaceholder(ctx, repo, tag)
	}
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}

// DeleteManifest deletes a manifest by its digest, together with all its tags.
func (c *Client) DeleteManifest(ctx context.Context, repo, digest string) error {
	if err := checkReference(repo, digest); err != nil {
		return err
	}
	if !ValidDigest(digest) {
		return fmt.Errorf("delete manifest %s:%s: a tag is not a digest: %w", repo, digest, ErrInvalid)
	}
	return c.deleteManifest(ctx, repo, digest)
}

func (c *Client) deletion(op Operation, repo, reference string) call {
	return call{
		op:         op,
		repo:       repo,
		ref:        reference,
		method:     http.MethodDelete,
		path:       c.repoPath(repo) + "/manifests/" + reference,
		scopes:     c.deleteScopes(repo),
		okStatuses: []int{http.StatusOK, http.StatusAccepted, http.StatusNoContent},
	}
}

func (c *Client) markDeletionUnsupported(e *Error) error {
	e.kind = ErrUnsupported
	e.Message = c.clean("this registry cannot remove a tag alone, or deletion is switched off in it: " +
		e.Message)
	return e
}

func (c *Client) deleteByPlaceholder(ctx context.Context, repo, tag string) error {
	tagPlaceholder := placeholder(repo, tag)
	current, err := c.resolveByPull(ctx, repo, tag, c.pullScopes(repo))
	// An invalid manifest can be deleted.
	if err != nil && !errors.Is(err, ErrInvalid) && !errors.Is(err, ErrDigest) {
		return err
	}
	if current.GetDigest() != tagPlaceholder.Digest {
		if err := c.probeDeletion(ctx, repo); err != nil {
			if e := new(Error); errors.As(err, &e) {
				// The refusal may come from another repository.
				e.Op = string(OpDeleteTag)
				e.Repository = repo
				e.Reference = tag
			}
			return err
		}
		if _, err := c.put(ctx, repo, tag, tagPlaceholder); err != nil {
			return err
		}
	}
	// The placeholder must not stay because the caller gives up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer cancel()
	if err := c.deleteManifest(ctx, repo, tagPlaceholder.Digest); err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	return nil
}

// probeDeletion deletes a manifest without a tag, since a placeholder that can't be deleted would replace the
// image for good.
func (c *Client) probeDeletion(ctx context.Context, repo string) error {
	c.mu.Lock()
	lastRefusal := c.deletionRefusal
	refusedAt := c.deletionRefusedAt
	c.mu.Unlock()
	if lastRefusal != nil && time.Since(refusedAt) < deletionRefusalTTL {
		e := *lastRefusal
		return &e
	}
	probe := placeholder(repo, "")
	_, err := c.put(ctx, repo, probe.Digest, probe)
	if err == nil {
		err = c.deleteManifest(ctx, repo, probe.Digest)
	}
	var e *Error
	if !errors.As(err, &e) || e.Status/100 != 4 || errors.Is(err, ErrTooMany) || errors.Is(err, ErrReadOnly) ||
		errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrDenied) {
		return err // the right may be missing in this repository only
	}
	err = c.markDeletionUnsupported(e)
	refusal := *e
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletionRefusal = &refusal
	c.deletionRefusedAt = time.Now()
	return err
}

func (c *Client) deleteManifest(ctx context.Context, repo, digest string) error {
	resp, err := c.do(ctx, c.deletion(OpDeleteManifest, repo, digest))
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}

// finishDeletion returns an error if a tag has its placeholder, and completes the interrupted deletion.
func (c *Client) finishDeletion(ctx context.Context, repo, reference, digest string) error {
	if ValidDigest(reference) || !IsPlaceholder(repo, reference, digest) {
		return nil
	}
	if err := c.deleteManifest(ctx, repo, digest); err != nil && !errors.Is(err, ErrNotFound) {
		c.log.Warn("the placeholder of a deleted tag stays in the registry", "ref", repo+":"+reference,
			"error", err)
	}
	return &Error{
		Op:         string(OpResolve),
		Repository: repo,
		Reference:  reference,
		Status:     http.StatusNotFound,
		Message:    "the tag is being deleted",
	}
}
