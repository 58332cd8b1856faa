package registry

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

const (
	// pageSize is the number of names that the client asks for in one page of tags or repositories.
	pageSize = 500
	// pageSizeParam is the query parameter of the registry API that states the size of a page.
	pageSizeParam = "n"
	// harborPageSize is the number of entries in one page of Harbor's API.
	harborPageSize = 100
	// maxPages limits the length of a list, in case the pages of a registry form a cycle.
	maxPages = 20_000
)

// Repositories lists all repositories that the credentials may see, by their names in the registry. An error
// ends the list, which is then incomplete.
func (c *Client) Repositories(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		isFirst := true
		for name, err := range c.listCatalog(ctx) {
			// A robot account of a single project may not read /v2/_catalog. Harbor's API lists the
			// repositories that such an account may see.
			isRefused := errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrDenied)
			if isFirst && c.isHarbor && isRefused {
				for name, err := range c.harborRepositories(ctx) {
					if !yield(name, err) {
						break
					}
				}
				return
			}

			isFirst = false
			if !yield(name, err) {
				return
			}
		}
	}
}

// listCatalog lists the repositories with the registry API's /v2/_catalog. That list is unrelated to fanout's
// catalog.
func (c *Client) listCatalog(ctx context.Context) iter.Seq2[string, error] {
	// Harbor accepts no token for this request, only basic authentication.
	req := call{
		op:        OpListRepositories,
		method:    http.MethodGet,
		path:      "/v2/_catalog",
		scopes:    []string{"registry:catalog:*"},
		basicAuth: c.isHarbor,
	}
	return c.listNames(ctx, req, ValidRepository, "repositories")
}

// Tags lists the tags of a repository. It yields ErrNotFound if the repository doesn't exist. An error ends
// the list.
func (c *Client) Tags(ctx context.Context, repo string) iter.Seq2[string, error] {
	if err := checkRepository(repo); err != nil {
		return func(yield func(string, error) bool) { yield("", err) }
	}

	req := call{
		op:     OpListTags,
		repo:   repo,
		method: http.MethodGet,
		path:   c.repoPath(repo) + "/tags/list",
		scopes: c.pullScopes(repo),
	}
	return c.listNames(ctx, req, ValidTag, "tags")
}

// listNames yields the names on all pages of a list in the registry API. field is the JSON field that contains
// the names. Names for which isValid returns false are skipped. An error ends the list.
func (c *Client) listNames(ctx context.Context, req call, isValid func(string) bool,
	field string) iter.Seq2[string, error] {
	req.okStatuses = []int{http.StatusOK}
	path := req.path

	return func(yield func(string, error) bool) {
		query := url.Values{pageSizeParam: {strconv.Itoa(pageSize)}}
		seenQueries := map[string]bool{}
		for range maxPages {
			req.path = path + "?" + query.Encode()
			seenQueries[query.Encode()] = true
			resp, err := c.do(ctx, req)
			if refusesPageSize(err) && query.Has(pageSizeParam) {
				query.Del(pageSizeParam) // Let the registry choose the size.
				continue
			}
			if err != nil {
				yield("", err)
				return
			}

			names, err := c.readNames(ctx, req, resp, field, isValid)
			if err != nil {
				yield("", err)
				return
			}
			for _, name := range names {
				if !yield(name, nil) {
					return
				}
			}

			next, err := nextPage(resp.Header)
			if err == nil && next == nil {
				return // This was the last page.
			}
			if err != nil || seenQueries[next.Encode()] {
				yield("", req.invalidResponse(resp, "the pages of its list form a cycle or lead nowhere"))
				return
			}
			query = next
		}

		yield("", req.invalidResponse(nil /* resp */, fmt.Sprintf("its list has more than %d pages", maxPages)))
	}
}

// refusesPageSize reports whether the registry has refused a request for a list because of the size of its pages.
func refusesPageSize(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == "PAGINATION_NUMBER_INVALID"
}

// nextPage returns the query of the next page from the Link header, or nil if there is no next page. It
// ignores the host and the path of the link. Such a header looks like this:
//
//	</v2/app/tags/list?n=500&last=v7>; rel="next"
func nextPage(h http.Header) (url.Values, error) {
	links := strings.Join(h.Values("Link"), ",")
	for _, link := range strings.Split(links, ",") {
		target, params, ok := strings.Cut(link, ";")
		rel := strings.ReplaceAll(strings.ToLower(params), `"`, "")
		if !ok || !strings.Contains(rel, "rel=next") {
			continue
		}

		address := strings.Trim(strings.TrimSpace(target), "<>")
		u, err := url.Parse(address)
		if err != nil {
			return nil, err
		}
		query := u.Query()
		if len(query) == 0 {
			return nil, fmt.Errorf("next page without a query: %w", ErrInvalid)
		}
		return query, nil
	}
	return nil, nil
}
