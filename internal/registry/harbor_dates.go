package registry

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// Dates reads from a Harbor when its repositories were created and its tags were pushed. All times come from
// Harbor's clock.
type Dates struct{ client *Client }

// DatesOf returns the Dates for a client's registry. It returns nil if the registry is not a Harbor.
func DatesOf(c *Client) *Dates {
	if !c.isHarbor {
		return nil
	}
	return &Dates{c}
}

// Now returns the current time of Harbor's clock, in whole seconds. It reads the Date header of a response, so
// it needs no account and accepts any status.
func (d *Dates) Now(ctx context.Context) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	target := *d.client.baseURL
	target.Path = harborAPI + "/ping"
	req := call{method: http.MethodGet}.httpRequest(ctx, &target)
	resp, err := d.client.auth.outbound.RoundTrip(req)
	if err != nil {
		return time.Time{}, fmt.Errorf("ask for Harbor's time: %w", err)
	}
	closeBody(resp)

	now, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		return time.Time{}, fmt.Errorf("ask for Harbor's time: its answer has no valid date: %w", ErrInvalid)
	}
	return now, nil
}

// Created returns when a repository got its first image. Every account that can see the repository may read
// that time. The time is zero if Harbor does not list the repository for this account.
func (d *Dates) Created(ctx context.Context, repo string) (time.Time, error) {
	type repository struct {
		Name    string    `json:"name"`
		Created time.Time `json:"creation_time"`
	}

	name := d.client.nameInRegistry(repo)
	req := call{op: OpListRepositories, path: harborAPI + "/repositories"}
	for r, err := range apiPages[repository](ctx, d.client, req, url.Values{"q": {"name=" + name}}) {
		if err != nil {
			return time.Time{}, err
		}
		if r.Name == name {
			return r.Created, nil
		}
	}
	return time.Time{}, nil
}

// PushedTag is a tag, the digest to which it points, and the time at which it was set to that digest.
type PushedTag struct {
	Tag    string
	Digest string
	At     time.Time
}

// PushedAfter returns the tags of a repository that were pushed after the given time. The account must be
// allowed to list artifacts. The tags of signatures are missing, because Harbor does not list them.
//
// It reads the artifacts from the newest to the oldest, in pages of a hundred. It stops after the first page that
// ends with an artifact from before the given time, so a repository without new images costs only one request.
// It therefore misses a new tag of an old image if that image is on a later page.
func (d *Dates) PushedAfter(ctx context.Context, repo string, after time.Time) ([]PushedTag, error) {
	path, err := d.client.harborArtifactListPath(repo)
	if err != nil {
		return nil, err
	}

	type artifact struct {
		Digest string    `json:"digest"`
		Pushed time.Time `json:"push_time"`
		Tags   []struct {
			Name   string    `json:"name"`
			Pushed time.Time `json:"push_time"`
		} `json:"tags"`
	}

	req := call{op: OpListTags, repo: repo, path: path}
	query := url.Values{
		"q":        {"tags=*"},     // only the artifacts that have a tag
		"sort":     {"-push_time"}, // the newest first
		"with_tag": {"true"},
	}

	var pushed []PushedTag
	itemsRead := 0
	for item, err := range apiPages[artifact](ctx, d.client, req, query) {
		if err != nil {
			return nil, err
		}
		for _, tag := range item.Tags {
			if tag.Pushed.After(after) {
				pushed = append(pushed, PushedTag{Tag: tag.Name, Digest: item.Digest, At: tag.Pushed})
			}
		}

		// An older artifact may have a new tag, so read the page that has already arrived to its end.
		itemsRead++
		endsPage := itemsRead%harborPageSize == 0
		if endsPage && !item.Pushed.After(after) {
			break
		}
	}
	return pushed, nil
}
