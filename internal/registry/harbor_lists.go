package registry

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"

	"github.com/fanout-io/fanout/internal/names/harborversion"
)

// Harbor's own API lists a hundred repositories, or a hundred artifacts with their tags, at once. It reads
// Harbor's database. So it shows every push, tag and deletion, whoever made it, but not whether the storage
// beneath still has the content.

// RepositoryStates returns an opaque text for each repository of a Harbor. The text changes whenever a tag or
// an artifact in that repository changes, including signatures. It also changes after a pull, because Harbor
// counts pulls. Callers only compare it with an earlier text, so clocks don't matter. A repository that moves
// between two pages of the list may be missing.
//
// ErrUnsupported means that this registry does not show all changes in its list.
func (c *Client) RepositoryStates(ctx context.Context) (map[string]string, error) {
	if !c.harbor {
		return nil, fmt.Errorf("list what changed: %w", ErrUnsupported)
	}
	if err := c.checkShowsChanges(ctx); err != nil {
		return nil, err
	}
	type entry struct {
		ID        int64  `json:"id"`
		Name      string `json:"name"`
		Updated   string `json:"update_time"`
		Artifacts int64  `json:"artifact_count"`
	}
	states := map[string]string{}
	in := call{op: OpListRepositories, path: harborAPI + "/repositories"}
	for r, err := range apiPages[entry](ctx, c, in, url.Values{"sort": {"repository_id"}}) {
		if err != nil {
			return nil, err
		}
		states[r.Name] = fmt.Sprint(r.ID, " ", r.Updated, " ", r.Artifacts)
	}
	return states, nil
}

// RecentRepository is a repository of a Harbor. Its value changes like the text of RepositoryStates.
type RecentRepository struct {
	Name    string `json:"name"`
	Updated string `json:"update_time"`
	Pulls   int64  `json:"pull_count"`
}

// RecentRepositories returns the repositories of a Harbor that changed or were pulled last, with one request. It
// shows changes only where RepositoryStates is supported.
func (c *Client) RecentRepositories(ctx context.Context) (list []RecentRepository, err error) {
	if !c.harbor {
		return nil, fmt.Errorf("list what changed: %w", ErrUnsupported)
	}
	in := call{op: OpListRepositories, path: harborAPI + "/repositories"}
	for r, err := range apiPages[RecentRepository](ctx, c, in, url.Values{"sort": {"-update_time"}}) {
		if err != nil {
			return nil, err
		}
		list = append(list, r)
		if len(list) == harborPageSize {
			break
		}
	}
	return list, nil
}

// checkShowsChanges returns ErrUnsupported for a Harbor that is too old for RepositoryStates. Harbor tells
// its version only to accounts that it knows. So this also finds wrong credentials, for which Harbor would
// list nothing but public repositories.
func (c *Client) checkShowsChanges(ctx context.Context) error {
	var info struct {
		Version string `json:"harbor_version"`
	}
	if err := c.getJSON(ctx, call{op: OpListRepositories, path: harborAPI + "/systeminfo"}, &info); err != nil {
		return err
	}
	// Earlier versions renew the update_time of a repository for pulls and descriptions only, and not when a tag or an
	// artifact is created, moved or deleted.
	if !harborversion.Known(info.Version) || harborversion.Before(info.Version, 2, 15, 2) {
		return fmt.Errorf("list what changed: Harbor has version %q: %w", c.clean(info.Version), ErrUnsupported)
	}
	return nil
}

// TagDigests returns the tags of a repository with the digest that each shows. An empty digest means that only
// a request for that tag can tell: the registry is not a Harbor, or the account may not list artifacts, or the
// tag is that of a signature, which Harbor does not list, or it moved at this moment.
func (c *Client) TagDigests(ctx context.Context, repo string) (map[string]string, error) {
	tags := map[string]string{}
	for tag, err := range c.Tags(ctx, repo) {
		if err != nil {
			return nil, err
		}
		tags[tag] = ""
	}
	if !c.harbor || len(tags) == 0 {
		return tags, nil
	}
	path, err := c.harborArtifactPath(repo, "")
	if err != nil {
		return nil, err
	}
	type entry struct {
		Digest string `json:"digest"`
		Tags   []struct {
			Name string `json:"name"`
		} `json:"tags"`
	}
	query := url.Values{
		"q":                  {"tags=*"},
		"sort":               {"id"},
		"with_tag":           {"true"},
		"with_label":         {"false"},
		"with_scan_overview": {"false"},
	}
	in := call{op: OpListTags, repo: repo, path: path[:len(path)-len("/")]}
	var moved []string
	for a, err := range apiPages[entry](ctx, c, in, query) {
		if err != nil {
			c.log.Debug("Harbor did not list artifacts; each tag is asked for", "repository", repo, "error", err)
			break
		}
		for _, t := range a.Tags {
			if before, listed := tags[t.Name]; before != "" && before != a.Digest {
				moved = append(moved, t.Name)
			} else if listed && ValidDigest(a.Digest) {
				tags[t.Name] = a.Digest
			}
		}
	}
	for _, tag := range moved {
		tags[tag] = ""
	}
	return tags, nil
}

// apiPages lists the entries of all pages of a list in Harbor's API. An error ends the list.
func apiPages[T any](ctx context.Context, c *Client, in call, query url.Values) iter.Seq2[T, error] {
	in.method = http.MethodGet
	in.api = true
	in.want = []int{http.StatusOK}
	path := in.path
	return func(yield func(T, error) bool) {
		var none T
		query.Set("page_size", strconv.Itoa(harborPageSize))
		for n := 1; n <= maxPages; n++ {
			query.Set("page", strconv.Itoa(n))
			in.path = path + "?" + query.Encode()
			resp, err := c.do(ctx, in)
			var page []T
			if err == nil {
				err = c.decode(ctx, in, resp, &page)
			}
			if err != nil {
				yield(none, err)
				return
			}
			for _, entry := range page {
				if !yield(entry, nil) {
					return
				}
			}
			if len(page) < harborPageSize {
				return
			}
		}
		yield(none, in.invalidResponse(nil, fmt.Sprintf("its list has more than %d pages", maxPages)))
	}
}
