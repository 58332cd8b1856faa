package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Some registries, such as version 2.8 of the distribution registry, delete manifests only by digest, together
// with all their tags. To delete a single tag in such a registry, the client first moves the tag to a
// placeholder. That is a manifest to which no other tag points, so deleting it removes only this tag.
//
// A placeholder must never be treated as an image. Resolve and Manifest therefore report a tag that points to
// its placeholder as missing.

// deletionRefusalTTL is how long the client remembers that the registry refuses to delete manifests.
const deletionRefusalTTL = 10 * time.Minute

// placeholder returns the placeholder manifest of a tag. It is an empty index, so it needs no blob. With an
// empty tag, it returns the manifest that probeDeletion uses. All versions of fanout must produce the same
// bytes.
func placeholder(repo, tag string) Manifest {
	content := fmt.Appendf(nil,
		`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"io.fanout.deleted":%q}}`,
		MediaTypeOCIIndex, repo+":"+tag)
	return Manifest{MediaType: MediaTypeOCIIndex, Digest: DigestOf(content), Content: content}
}

// IsPlaceholder reports whether digest identifies the placeholder of the tag. If tag is empty, it reports
// whether digest identifies the manifest with which the client tests deletion.
func IsPlaceholder(repo, tag, digest string) bool { return digest == placeholder(repo, tag).Digest }

// DeleteTag deletes a tag, and keeps the manifest and its other tags. It returns ErrUnsupported if the
// registry can't do that, or if deletion is disabled in the registry.
func (c *Client) DeleteTag(ctx context.Context, repo, tag string) error {
	if err := checkReference(repo, tag); err != nil {
		return err
	}
	if ValidDigest(tag) {
		return fmt.Errorf("delete tag %s@%s: a digest is not a tag: %w", repo, tag, ErrInvalid)
	}

	req := c.deleteCall(OpDeleteTag, repo, tag)
	// Harbor deletes a single tag through its own API, so it needs no placeholder.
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
	if errors.As(err, &e) && c.cannotDeleteTags(err, e.Status) {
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

// cannotDeleteTags reports whether a request to delete a tag has failed because the registry does not support that
// request. err and status are the result of the request.
func (c *Client) cannotDeleteTags(err error, status int) bool {
	// A read-only registry may answer 405, which also matches ErrUnsupported.
	if errors.Is(err, ErrReadOnly) {
		return false
	}
	if errors.Is(err, ErrUnsupported) {
		return true
	}
	// A registry that deletes only by digest may refuse the tag as an invalid digest.
	return status == http.StatusBadRequest && !c.isHarbor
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

// deleteCall returns the call that deletes a manifest by tag or by digest.
func (c *Client) deleteCall(op Operation, repo, reference string) call {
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

// markDeletionUnsupported changes e into an ErrUnsupported with an explanation, and returns it.
func (c *Client) markDeletionUnsupported(e *Error) error {
	e.kind = ErrUnsupported
	e.Message = c.clean("this registry cannot remove a tag alone, or deletion is switched off in it: " +
		e.Message)
	return e
}

// deleteByPlaceholder deletes a tag by moving it to its placeholder and deleting the placeholder.
func (c *Client) deleteByPlaceholder(ctx context.Context, repo, tag string) error {
	tagPlaceholder := placeholder(repo, tag)
	current, err := c.resolveByPull(ctx, repo, tag, c.pullScopes(repo))
	// The tag of an invalid manifest can still be deleted. current is nil then.
	isInvalidManifest := errors.Is(err, ErrInvalid) || errors.Is(err, ErrDigest)
	if err != nil && !isInvalidManifest {
		return err
	}

	// Move the tag to the placeholder, unless an interrupted deletion has already done that.
	if current.GetDigest() != tagPlaceholder.Digest {
		if err := c.probeDeletion(ctx, repo); err != nil {
			return attributeToTagDeletion(err, repo, tag)
		}
		if _, err := c.sendManifest(ctx, repo, tag, tagPlaceholder); err != nil {
			return err
		}
	}

	// The placeholder must be deleted even if the caller cancels ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer cancel()
	if err := c.deleteManifest(ctx, repo, tagPlaceholder.Digest); err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	return nil
}

// attributeToTagDeletion makes an error of probeDeletion name the tag that was to be deleted, and returns it.
// Otherwise it would name the test manifest, possibly in another repository.
func attributeToTagDeletion(err error, repo, tag string) error {
	var e *Error
	if errors.As(err, &e) {
		e.Op = string(OpDeleteTag)
		e.Repository = repo
		e.Reference = tag
	}
	return err
}

// probeDeletion checks that the registry deletes manifests. This must happen before a tag is moved, because a
// placeholder that can't be deleted would replace the image permanently. A refusal is remembered for
// deletionRefusalTTL.
func (c *Client) probeDeletion(ctx context.Context, repo string) error {
	if refusal := c.recentDeletionRefusal(); refusal != nil {
		return refusal
	}

	err := c.pushAndDeleteTestManifest(ctx, repo)
	var e *Error
	if errors.As(err, &e) && provesDeletionUnsupported(e) {
		unsupported := c.markDeletionUnsupported(e)
		c.rememberDeletionRefusal(*e)
		return unsupported
	}
	return err
}

// pushAndDeleteTestManifest pushes a manifest without a tag, and deletes it again.
func (c *Client) pushAndDeleteTestManifest(ctx context.Context, repo string) error {
	// The placeholder of the empty tag belongs to no real tag, so it can serve as the test manifest.
	m := placeholder(repo, "" /* tag */)
	if _, err := c.sendManifest(ctx, repo, m.Digest, m); err != nil {
		return err
	}
	return c.deleteManifest(ctx, repo, m.Digest)
}

// provesDeletionUnsupported reports whether a probe that has failed with e shows that the registry can't delete
// manifests at all.
func provesDeletionUnsupported(e *Error) bool {
	if errors.Is(e, ErrTooMany) || errors.Is(e, ErrReadOnly) {
		return false // The refusal may be temporary.
	}
	if errors.Is(e, ErrUnauthorized) || errors.Is(e, ErrDenied) {
		return false // The right may be missing only in this repository.
	}
	return e.Status/100 == 4
}

// recentDeletionRefusal returns a copy of the remembered refusal, or nil if there was none within
// deletionRefusalTTL.
func (c *Client) recentDeletionRefusal() *Error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.deletionRefusal == nil || time.Since(c.deletionRefusedAt) >= deletionRefusalTTL {
		return nil
	}
	refusal := *c.deletionRefusal
	return &refusal
}

func (c *Client) rememberDeletionRefusal(refusal Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletionRefusal = &refusal
	c.deletionRefusedAt = time.Now()
}

func (c *Client) deleteManifest(ctx context.Context, repo, digest string) error {
	resp, err := c.do(ctx, c.deleteCall(OpDeleteManifest, repo, digest))
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}

// finishInterruptedDeletion handles a tag that still points to its placeholder. digest is the digest to which
// reference has resolved. For such a tag, it tries to complete the deletion, and returns ErrNotFound so that the
// caller reports the tag as missing. For any other reference, it returns nil.
func (c *Client) finishInterruptedDeletion(ctx context.Context, repo, reference, digest string) error {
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
