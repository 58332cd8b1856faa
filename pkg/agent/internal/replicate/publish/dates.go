package publish

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// maxConfigSize is the size in bytes of the largest image configuration that is read for its date.
const maxConfigSize = 1 << 20

// buildTime returns when an image was built, or the zero time if it has no plausible date. A single image has
// the date in its configuration, and an index takes the date of its first image. Helm charts, other artifacts
// and some indexes have the date in an annotation.
func (p *Publisher) buildTime(ctx context.Context, repo, digest string) (time.Time, error) {
	return p.buildTimeAtDepth(ctx, repo, digest, 0 /* depth */)
}

// buildTimeAtDepth is buildTime for a manifest below depth levels of indexes. A manifest that is nested too
// deeply to be published has no date.
func (p *Publisher) buildTimeAtDepth(ctx context.Context, repo, digest string, depth int) (time.Time, error) {
	if depth > registry.MaxDepth {
		return time.Time{}, nil
	}

	m, err := p.Content.ReadManifest(ctx, repo, digest)
	if err != nil {
		return time.Time{}, err
	}
	parsed, err := registry.ParseManifest(registry.Manifest(m))
	if err != nil {
		return time.Time{}, err
	}

	at, err := p.contentTime(ctx, repo, parsed, depth)
	if err != nil {
		return time.Time{}, err
	}
	if at.IsZero() {
		at = plausibleDate(parsed.Annotations["org.opencontainers.image.created"], p.Env.Now())
	}
	return at, nil
}

// contentTime returns the date of the first image of an index, or the date in the configuration of an image. It
// returns the zero time if there is no such date.
func (p *Publisher) contentTime(ctx context.Context, repo string, parsed registry.Parsed, depth int) (time.Time, error) {
	if isIndex := len(parsed.Children) > 0; isIndex {
		at, err := p.buildTimeAtDepth(ctx, repo, parsed.Children[0].GetDigest(), depth+1)
		if errors.Is(err, registry.ErrUnavailable) {
			return time.Time{}, err
		}
		// After any other error, at is zero. The index may still have a date in its annotation.
		return at, nil
	}

	i := slices.IndexFunc(parsed.Blobs, isSmallImageConfig)
	if i < 0 {
		return time.Time{}, nil
	}
	return p.configTime(ctx, repo, parsed.Blobs[i].GetDigest())
}

// isSmallImageConfig reports whether a blob is the configuration of an image, and small enough to be read.
func isSmallImageConfig(b *registry.Descriptor) bool {
	if b.GetSize() <= 0 || b.GetSize() > maxConfigSize {
		return false
	}
	return b.GetMediaType() == "application/vnd.oci.image.config.v1+json" ||
		b.GetMediaType() == "application/vnd.docker.container.image.v1+json"
}

// configTime returns the date in the configuration of an image, or the zero time if it has no plausible date.
func (p *Publisher) configTime(ctx context.Context, repo, digest string) (time.Time, error) {
	const fromStart, toEnd = 0, -1
	body, err := p.Registry.OpenBlob(ctx, repo, digest, fromStart, toEnd)
	if err != nil {
		return time.Time{}, err
	}
	content, err := io.ReadAll(io.LimitReader(body, maxConfigSize))
	if err := errors.Join(err, body.Close()); err != nil {
		return time.Time{}, err
	}

	var image struct {
		Created string `json:"created"`
	}
	if json.Unmarshal(content, &image) != nil {
		return time.Time{}, nil // An invalid configuration only means that there is no date.
	}
	return plausibleDate(image.Created, p.Env.Now()), nil
}

// plausibleDate parses the date of an image. It returns the zero time for an invalid date, for a date in the
// future, and for the fixed dates that reproducible builds write: any date up to the year 1980, or the first
// instant of a year.
func plausibleDate(text string, now time.Time) time.Time {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.After(now.Add(time.Minute)) {
		return time.Time{}
	}

	const lastFixedYear = 1980
	startOfYear := time.Date(at.Year(), time.January, 1, 0, 0, 0, 0, time.UTC)
	if at.Year() <= lastFixedYear || at.Equal(startOfYear) {
		return time.Time{}
	}
	return at
}
