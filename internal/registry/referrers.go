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
	if err := c.addFallbackReferrers(ctx, repo, digest, &list); err != nil {
		return ReferrerList{}, err
	}

	// The API and the fallback tag may list the same referrer, and may report the same error.
	list.Referrers = sortedUniqueReferrers(list.Referrers)
	if n := len(list.Referrers); n > MaxEntries {
		list.Referrers = list.Referrers[:MaxEntries]
		list.Partial = true
		list.Invalid = append(list.Invalid, tooManyReferrersError(n))
	}
	list.Invalid = sortedUniqueErrors(list.Invalid)
	return list, nil
}

// addFallbackReferrers adds the entries under the fallback tag of digest to list. If that tag contains something
// other than a list of referrers, it only marks list as partial, because that must not block the image.
func (c *Client) addFallbackReferrers(ctx context.Context, repo, digest string, list *ReferrerList) error {
	index, err := c.readFallbackIndex(ctx, repo, digest, c.pullScopes(repo))
	switch {
	case errors.Is(err, errServesSubject):
		// GitLab's registry answers every fallback tag with the subject itself, so that is not reported as invalid.
		list.Partial = true
		return nil
	case errors.Is(err, ErrNoList):
		list.Partial = true
		list.Invalid = append(list.Invalid, err)
		return nil
	case err != nil:
		return err
	}

	for _, entry := range index.entries {
		if entry.err != nil {
			list.Invalid = append(list.Invalid, entry.err)
			continue
		}
		list.Referrers = append(list.Referrers, entry.desc)
	}
	return nil
}

// sortedUniqueReferrers sorts the referrers by digest. Of several entries with the same digest, it keeps the one
// with the longest artifact type, which has the most information.
func sortedUniqueReferrers(referrers []*Descriptor) []*Descriptor {
	slices.SortFunc(referrers, func(a, b *Descriptor) int {
		if a.Digest != b.Digest {
			return strings.Compare(a.Digest, b.Digest)
		}
		return len(b.ArtifactType) - len(a.ArtifactType)
	})
	return slices.CompactFunc(referrers, func(a, b *Descriptor) bool { return a.Digest == b.Digest })
}

// sortedUniqueErrors sorts the errors by their texts, and keeps one error for each text.
func sortedUniqueErrors(errs []error) []error {
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return slices.CompactFunc(errs, func(a, b error) bool { return a.Error() == b.Error() })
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
	_, served, err := c.queryReferrersAPI(ctx, repo, digest)
	if err != nil {
		return false, err
	}
	if served {
		return true, nil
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

// queryReferrersAPI reads all pages of a digest's referrers from the referrers API. served is false if the
// registry does not serve the list.
func (c *Client) queryReferrersAPI(ctx context.Context, repo,
	digest string) (list ReferrerList, served bool, err error) {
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
		resp, err := c.readReferrersPage(ctx, req, &list)
		if errors.Is(err, errListNotServed) {
			return ReferrerList{}, false, nil
		}
		if err != nil {
			return ReferrerList{}, false, err
		}

		next, err := nextPage(resp.Header)
		if err == nil && next == nil {
			return list, true, nil // This was the last page.
		}

		// Pages without entries never reach MaxEntries, so they have their own limit.
		entryCount := len(list.Referrers) + len(list.Invalid)
		followedLinks := len(seenQueries)
		tooManyEmpty := followedLinks >= entryCount+maxEmptyPages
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

// errListNotServed means that the registry does not serve a list of referrers through the referrers API.
var errListNotServed = errors.New("the list of referrers is not served")

// readReferrersPage sends req to the referrers API, and adds the entries of that page to list. It returns the
// closed response, whose headers link to the next page. The error may be errListNotServed.
func (c *Client) readReferrersPage(ctx context.Context, req call, list *ReferrerList) (*http.Response, error) {
	resp, err := c.do(ctx, req)
	if err != nil {
		return nil, c.recognizeUnservedList(err)
	}

	var index struct {
		Manifests []wireDescriptor `json:"manifests"`
	}
	if err := c.decodeJSON(ctx, req, resp, &index); err != nil {
		// Invalid JSON is an error in Harbor, and in a response that claims to be JSON. Any other response may be
		// a web page of a registry that lacks the API.
		if c.isHarbor || strings.Contains(resp.Header.Get("Content-Type"), "json") {
			return nil, err
		}
		return nil, c.recognizeUnservedList(err)
	}

	for i := range index.Manifests {
		d, err := index.Manifests[i].referrerDescriptor()
		if err != nil {
			list.Invalid = append(list.Invalid, err)
			continue
		}
		list.Referrers = append(list.Referrers, d)
	}
	return resp, nil
}

// recognizeUnservedList returns errListNotServed if that is what the error of a request to the referrers API means,
// and err otherwise. If the error even proves that the registry lacks the API, it remembers that.
func (c *Client) recognizeUnservedList(err error) error {
	if errors.Is(err, errProjectNotFound) {
		return err // A missing project of Harbor says nothing about the API.
	}
	var e *Error
	if !errors.As(err, &e) || !isUnservedList(e) {
		return err
	}

	if c.provesNoReferrersAPI(e) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.noReferrersAPIAt = time.Now()
	}
	return errListNotServed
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
