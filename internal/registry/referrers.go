package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// noReferrersAPITTL is how long the client remembers that the registry lacks the referrers API. It then checks
// again, so that it notices an upgrade of the registry.
const noReferrersAPITTL = 10 * time.Minute

// Referrers returns the referrers of a manifest, sorted by digest. A referrer is a manifest, such as a
// signature, that names another manifest as its subject.
//
// A registry lists referrers in one of two ways. Either it has the referrers API, or clients keep the list as
// an index under a tag that is derived from the subject's digest, the fallback tag. Referrers combines both,
// because a registry with the API may still have fallback tags from earlier.
//
// The list is empty for a manifest without referrers, and for an unknown digest. Entries that can't be used
// are left out. ListReferrers also reports those.
func (c *Client) Referrers(ctx context.Context, repo, digest string) ([]*Descriptor, error) {
	list, err := c.ListReferrers(ctx, repo, digest)
	return list.Referrers, err
}

// ReferrerList is a registry's list of a manifest's referrers.
type ReferrerList struct {
	// Referrers are the usable entries, sorted by digest. There are at most MaxEntries.
	Referrers []*Descriptor
	// Invalid has an error for each entry, or whole list, that can't be used. Each error names that entry or
	// list.
	Invalid []error
	// Partial is true if the manifest may have more referrers, which were not read or are not listed.
	Partial bool
}

// ListReferrers is like Referrers, but also reports the entries that can't be used.
func (c *Client) ListReferrers(ctx context.Context, repo, digest string) (ReferrerList, error) {
	if err := checkDigest(repo, digest); err != nil {
		return ReferrerList{}, err
	}

	list, _, err := c.queryReferrersAPI(ctx, repo, digest)
	if err != nil {
		return ReferrerList{}, err
	}

	index, err := c.readFallbackIndex(ctx, repo, digest, c.pullScopes(repo))
	if errors.Is(err, ErrNoList) {
		// The fallback tag contains something other than a list of referrers. That must not block the image,
		// so continue with an empty index, and mark the list as partial.
		list.Partial = true
		// GitLab's registry answers every fallback tag with the subject itself, which is not reported as
		// invalid.
		if !errors.Is(err, errServesSubject) {
			list.Invalid = append(list.Invalid, err)
		}
		index = &referrerIndex{}
		err = nil
	}
	if err != nil {
		return ReferrerList{}, err
	}
	for _, entry := range index.entries {
		if entry.err != nil {
			list.Invalid = append(list.Invalid, entry.err)
			continue
		}
		list.Referrers = append(list.Referrers, entry.desc)
	}

	// The API and the fallback tag may list the same referrer.
	slices.SortFunc(list.Referrers, func(a, b *Descriptor) int {
		if a.Digest != b.Digest {
			return strings.Compare(a.Digest, b.Digest)
		}
		// Of two entries for the same digest, the one with more information comes first.
		return len(b.ArtifactType) - len(a.ArtifactType)
	})
	list.Referrers = slices.CompactFunc(list.Referrers,
		func(a, b *Descriptor) bool { return a.Digest == b.Digest })

	if n := len(list.Referrers); n > MaxEntries {
		list.Referrers = list.Referrers[:MaxEntries]
		list.Partial = true
		list.Invalid = append(list.Invalid, tooManyReferrersError(n))
	}

	slices.SortFunc(list.Invalid, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	// The API and the fallback tag may report the same error.
	list.Invalid = slices.CompactFunc(list.Invalid, func(a, b error) bool { return a.Error() == b.Error() })
	return list, nil
}

func tooManyReferrersError(n int) error {
	return fmt.Errorf("%d referrers are listed, and at most %d are read: %w", n, MaxEntries, ErrInvalid)
}

// HasReferrersAPI reports whether the registry has the referrers API. Without that API, only fallback tags
// list referrers, so a digest without a fallback tag has none. To find out, it requests the referrers of
// digest in repo, which must be an existing repository. If the response is unclear, it returns true.
func (c *Client) HasReferrersAPI(ctx context.Context, repo, digest string) (bool, error) {
	if err := checkDigest(repo, digest); err != nil {
		return false, err
	}
	if _, supported, err := c.queryReferrersAPI(ctx, repo, digest); err != nil || supported {
		return supported, err
	}
	// The list was not served. queryReferrersAPI has recorded whether that proves that the API is missing.
	return !c.lacksReferrersAPI(), nil
}

// lacksReferrersAPI reports whether the registry was recently found to lack the referrers API.
func (c *Client) lacksReferrersAPI() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.noReferrersAPIAt.IsZero() && time.Since(c.noReferrersAPIAt) < noReferrersAPITTL
}

// maxEmptyPages limits the empty pages in a list of referrers. The number of pages may exceed the number of
// entries by this much.
const maxEmptyPages = 100

// queryReferrersAPI reads all pages of a digest's referrers from the referrers API. supported is false if the
// registry does not serve the list.
func (c *Client) queryReferrersAPI(ctx context.Context, repo,
	digest string) (list ReferrerList, supported bool, err error) {
	if c.lacksReferrersAPI() {
		return list, false, nil
	}

	req := call{
		op:         OpListReferrers,
		repo:       repo,
		ref:        digest,
		method:     http.MethodGet,
		scopes:     c.pullScopes(repo),
		okStatuses: []int{http.StatusOK},
		header:     http.Header{"Accept": {MediaTypeOCIIndex}},
	}
	path := c.repoPath(repo) + "/referrers/" + digest
	query := url.Values{}
	seenQueries := map[string]bool{}

	for {
		req.path = path
		if len(query) > 0 {
			req.path += "?" + query.Encode()
		}
		resp, err := c.do(ctx, req)
		if err != nil {
			return ReferrerList{}, false, c.ignoreUnservedList(err)
		}

		var index struct {
			Manifests []wireDescriptor `json:"manifests"`
		}
		if err := c.decodeJSON(ctx, req, resp, &index); err != nil {
			// Invalid JSON is an error in Harbor, and in a response that claims to be JSON. Any other response
			// may be a web page of a registry that lacks the API, which ignoreUnservedList decides.
			if c.isHarbor || strings.Contains(resp.Header.Get("Content-Type"), "json") {
				return ReferrerList{}, false, err
			}
			return ReferrerList{}, false, c.ignoreUnservedList(err)
		}

		for i := range index.Manifests {
			d, err := index.Manifests[i].referrerDescriptor()
			if err != nil {
				list.Invalid = append(list.Invalid, err)
				continue
			}
			list.Referrers = append(list.Referrers, d)
		}

		next, err := nextPage(resp.Header)
		if err == nil && next == nil {
			return list, true, nil
		}

		// Pages without entries never reach MaxEntries, so they have their own limit.
		entryCount := len(list.Referrers) + len(list.Invalid)
		tooManyEmpty := len(seenQueries) >= entryCount+maxEmptyPages
		if err != nil || seenQueries[next.Encode()] || tooManyEmpty {
			return ReferrerList{}, false, req.invalidResponse(resp, "its list of referrers does not end")
		}
		if entryCount >= MaxEntries {
			list.Partial = true
			list.Invalid = append(list.Invalid, tooManyReferrersError(entryCount))
			return list, true, nil
		}

		seenQueries[next.Encode()] = true
		query = next
	}
}

// ignoreUnservedList returns nil if the error of a request to the referrers API means that the registry does not
// serve the list, and err otherwise. If the error proves that the registry lacks the API, it remembers that.
func (c *Client) ignoreUnservedList(err error) error {
	var e *Error
	if !errors.As(err, &e) || errors.Is(err, errProjectNotFound) {
		return err
	}
	if !isUnservedList(e) {
		return err
	}

	if c.provesNoReferrersAPI(e) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.noReferrersAPIAt = time.Now()
	}
	return nil
}

// isUnservedList reports whether e means that the registry does not serve a list of referrers.
func isUnservedList(e *Error) bool {
	switch e.Status {
	case http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusBadRequest, http.StatusNotAcceptable:
		return true
	case http.StatusOK:
		return true // Some registries return a web page for every path that they don't serve.
	}
	return e.isUnknownHarborPath()
}

// provesNoReferrersAPI reports whether the error for an unserved list proves that the registry lacks the
// referrers API.
func (c *Client) provesNoReferrersAPI(e *Error) bool {
	if e.isUnknownHarborPath() {
		return true
	}
	if c.isHarbor {
		return false // No other answer of Harbor proves it.
	}
	if digests.IsSHA512(e.Reference) {
		return false // The error may concern the algorithm.
	}

	// A more specific code may concern a missing repository.
	return e.Code == "" || e.Code == codeUnsupported
}
