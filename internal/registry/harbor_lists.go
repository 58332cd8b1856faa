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

// One request to Harbor's own API lists a hundred repositories, or a hundred artifacts with their tags. These
// lists come from Harbor's database. So they reflect every push, tag and deletion, whoever made it. But they
// do not show whether Harbor's storage still has the content.

// RepositoryStates returns an opaque state for each repository of a Harbor, by the repository's name in the
// registry. The state changes whenever a tag or an artifact in that repository changes, including signatures.
// It also changes after a pull, because Harbor counts pulls. Callers only compare a state with an earlier one,
// so clocks don't matter. A repository may be missing if it moves from one page of the list to another during
// the call.
//
// It returns ErrUnsupported if the registry is not a Harbor, or if its list does not reflect all changes.
func (c *Client) RepositoryStates(ctx context.Context) (map[string]string, error) {
	if !c.isHarbor {
		return nil, fmt.Errorf("list what changed: %w", ErrUnsupported)
	}
	if err := c.checkTracksChanges(ctx); err != nil {
		return nil, err
	}

	type entry struct {
		ID        int64  `json:"id"`
		Name      string `json:"name"`
		Updated   string `json:"update_time"`
		Artifacts int64  `json:"artifact_count"`
	}

	states := map[string]string{}
	req := call{op: OpListRepositories, path: harborAPI + "/repositories"}
	for r, err := range apiPages[entry](ctx, c, req, url.Values{"sort": {"repository_id"}}) {
		if err != nil {
			return nil, err
		}
		states[r.Name] = fmt.Sprint(r.ID, " ", r.Updated, " ", r.Artifacts)
	}
	return states, nil
}

// RecentRepository is an entry in Harbor's list of repositories. Like a state from RepositoryStates, the value
// changes when the repository changes or is pulled from.
type RecentRepository struct {
	Name    string `json:"name"`
	Updated string `json:"update_time"`
	Pulls   int64  `json:"pull_count"`
}

// RecentRepositories returns the repositories of a Harbor that were most recently changed or pulled from. It
// sends one request, so it returns at most a hundred. The result reflects changes only in a Harbor that
// supports RepositoryStates.
func (c *Client) RecentRepositories(ctx context.Context) (list []RecentRepository, err error) {
	if !c.isHarbor {
		return nil, fmt.Errorf("list what changed: %w", ErrUnsupported)
	}

	req := call{op: OpListRepositories, path: harborAPI + "/repositories"}
	for r, err := range apiPages[RecentRepository](ctx, c, req, url.Values{"sort": {"-update_time"}}) {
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

// checkTracksChanges returns ErrUnsupported if the Harbor is too old for RepositoryStates, or if its version
// is unknown.
//
// Harbor reveals its version only to accounts that have logged in, so the check also fails for wrong
// credentials. That matters, because Harbor would answer them with a list of only the public repositories.
func (c *Client) checkTracksChanges(ctx context.Context) error {
	var info struct {
		Version string `json:"harbor_version"`
	}
	if err := c.getJSON(ctx, call{op: OpListRepositories, path: harborAPI + "/systeminfo"}, &info); err != nil {
		return err
	}

	// Before version 2.15.2, Harbor changes the update_time of a repository only for pulls and descriptions,
	// and not when a tag or an artifact is created, moved or deleted.
	if !harborversion.IsKnown(info.Version) || harborversion.Before(info.Version, 2, 15, 2) {
		return fmt.Errorf("list what changed: Harbor has version %q: %w", c.clean(info.Version), ErrUnsupported)
	}
	return nil
}

// unknownDigest is the value in the result of TagDigests for a tag whose digest was not found out.
const unknownDigest = ""

// TagDigests returns the tags of a repository, each with the digest to which it points. An empty digest means
// that the caller must resolve that tag itself. This happens if
//
//   - the registry is not a Harbor,
//   - the account may not list artifacts,
//   - the tag belongs to a signature, which Harbor does not list, or
//   - the tag has moved during the call.
func (c *Client) TagDigests(ctx context.Context, repo string) (map[string]string, error) {
	tags := map[string]string{}
	for tag, err := range c.Tags(ctx, repo) {
		if err != nil {
			return nil, err
		}
		tags[tag] = unknownDigest
	}
	if !c.isHarbor || len(tags) == 0 {
		return tags, nil
	}

	if err := c.fillTagDigests(ctx, repo, tags); err != nil {
		return nil, err
	}
	return tags, nil
}

// fillTagDigests sets the digests in tags from Harbor's list of artifacts. It adds no tags. A failure of that
// list is no error, because the caller of TagDigests resolves the remaining tags itself.
func (c *Client) fillTagDigests(ctx context.Context, repo string, tags map[string]string) error {
	path, err := c.harborArtifactListPath(repo)
	if err != nil {
		return err
	}
	type entry struct {
		Digest string `json:"digest"`
		Tags   []struct {
			Name string `json:"name"`
		} `json:"tags"`
	}

	query := url.Values{
		"q":                  {"tags=*"}, // only the artifacts that have a tag
		"sort":               {"id"},
		"with_tag":           {"true"},
		"with_label":         {"false"},
		"with_scan_overview": {"false"},
	}
	req := call{op: OpListTags, repo: repo, path: path}

	var moved []string
	for artifact, err := range apiPages[entry](ctx, c, req, query) {
		if err != nil {
			c.log.Debug("Harbor did not list artifacts; each tag is asked for", "repository", repo, "error", err)
			break
		}
		for _, tag := range artifact.Tags {
			earlierDigest, isWanted := tags[tag.Name]
			if !isWanted {
				continue
			}
			if earlierDigest != unknownDigest && earlierDigest != artifact.Digest {
				moved = append(moved, tag.Name)
				continue
			}
			if ValidDigest(artifact.Digest) {
				tags[tag.Name] = artifact.Digest
			}
		}
	}

	// A tag that was listed with two digests has moved during the listing, so its digest is unknown.
	for _, tag := range moved {
		tags[tag] = unknownDigest
	}
	return nil
}

// apiPages yields the entries of all pages of a list in Harbor's API. req.path is the path of the list,
// without a query. An error ends the list.
func apiPages[T any](ctx context.Context, c *Client, req call, query url.Values) iter.Seq2[T, error] {
	req.method = http.MethodGet
	req.basicAuth = true // Harbor's API accepts no token.
	req.okStatuses = []int{http.StatusOK}
	path := req.path

	return func(yield func(T, error) bool) {
		var zero T
		query.Set("page_size", strconv.Itoa(harborPageSize))
		for pageNumber := 1; pageNumber <= maxPages; pageNumber++ {
			query.Set("page", strconv.Itoa(pageNumber))
			req.path = path + "?" + query.Encode()
			resp, err := c.do(ctx, req)
			if err != nil {
				yield(zero, err)
				return
			}
			var page []T
			if err := c.decodeJSON(ctx, req, resp, &page); err != nil {
				yield(zero, err)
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

		yield(zero, req.invalidResponse(nil /* resp */, fmt.Sprintf("its list has more than %d pages", maxPages)))
	}
}
