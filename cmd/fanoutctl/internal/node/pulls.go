package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	goruntime "runtime"
	"slices"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// evidence is an image that only the node's group has.
type evidence struct {
	images []string // its names after that of a registry; the runtime must get it by one of them
	source string   // the group or the site that has it
	// isMarker: it is the marker of a site, which has no place in the project of a foreign registry.
	isMarker bool
}

// checkPulls reports whether the runtime has pulled from the site, and no pull has gone wrong. trap may be nil.
func (c *checker) checkPulls(ctx context.Context, usable []mirror.Registry, trap *problem) (proven bool) {
	e, lack := c.findEvidence(ctx, usable)
	if lack != nil {
		c.report("pull", view.CheckWarn, lack)
		c.checkFallback(ctx, trap)
		return false
	}
	for _, name := range slices.Concat(c.setup.Names, c.setup.Foreign) {
		check := "pull " + name
		if e.isMarker && slices.Contains(c.setup.Foreign, name) {
			c.report(check, view.CheckWarn, &problem{cause: "unproven",
				detail: "not tried, because the site's registry has no test image for a foreign name"})
			continue
		}
		if err := c.tryAny(ctx, name, e.images); err != nil {
			c.report(check, view.CheckFail, c.failedPull(e, err, trap))
			return false // the other names would fail in the same way, and may take as long
		}
		c.pass(check, "comes from "+e.source)
	}
	return c.checkFallback(ctx, trap)
}

// failedPull explains a pull that failed. A trap in the settings has its own fix.
func (c *checker) failedPull(e evidence, err error, trap *problem) *problem {
	const proxyHint = "if it uses an HTTP proxy, add the site to its NO_PROXY"
	p := &problem{cause: "pull", detail: "the runtime did not get an image that " + e.source + " has", err: err,
		fix: c.runtime.reloadHint() + "; " + proxyHint}
	if errors.Is(err, errSlow) {
		p = &problem{cause: "slow", detail: fmt.Sprintf("the runtime did not get an empty image within %s", pullTime),
			fix: "the runtime waits for a machine that does not answer: start it, or set up the node without it; " + proxyHint}
	}
	if trap != nil {
		p.fix = ""
	}
	return p
}

var errSlow = errors.New("the pull takes too long")

// checkFallback reports false if the runtime gets an image from headquarters. It can't while the link is down, or if
// headquarters has no embedded registry, so there is nothing to say if the pull fails.
func (c *checker) checkFallback(ctx context.Context, trap *problem) bool {
	if c.setup.Forbidden == "" {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	for _, name := range c.setup.Names {
		if c.try(ctx, name+"/"+probeOf(c.setup.Forbidden)) != nil {
			continue
		}
		p := &problem{cause: "fallback", detail: "the runtime gets from headquarters what the site lacks, also before its wave"}
		if trap == nil {
			p.fix = "remove other sources for " + name + " from the runtime's settings, and " + c.runtime.reloadHint()
		}
		c.report("fallback "+name, view.CheckFail, p)
		return false
	}
	return true
}

func probeOf(group string) string { return probe.Repository + ":" + probe.NewTag(group) }

// tryAny tries images until a pull succeeds. Otherwise it returns the first error.
func (c *checker) tryAny(ctx context.Context, name string, images []string) (first error) {
	for _, image := range images {
		err := c.try(ctx, name+"/"+image)
		if err == nil {
			return nil
		}
		first = cmp.Or(first, err)
	}
	return first
}

// try lets the runtime pull an image, and removes it again.
func (c *checker) try(ctx context.Context, image string) error {
	// A deadline would be sent to the runtime, which may then fail just before it.
	pullCtx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	timer := time.AfterFunc(pullTime, func() { stop(errSlow) })
	defer timer.Stop()
	if err := c.runtime.pull(pullCtx, image); err != nil {
		return cmp.Or(context.Cause(pullCtx), err)
	}
	removeCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTime)
	defer cancel()
	if err := c.runtime.remove(removeCtx, image); err != nil {
		c.report("cleanup", view.CheckWarn, &problem{cause: "runtime", detail: "an empty image is left on the node",
			fix: "remove " + image, err: err})
	}
	return nil
}

// findEvidence asks the registries what they have: the probe, or else the marker of their site.
func (c *checker) findEvidence(ctx context.Context, usable []mirror.Registry) (evidence, *problem) {
	for _, r := range usable {
		if tag := probe.NewTag(c.setup.Group); c.has(ctx, r, probe.Repository, tag) == nil {
			return evidence{images: []string{probe.Repository + ":" + tag}, source: c.setup.Group}, nil
		}
	}
	lack := &problem{cause: "unproven"}
	if goruntime.GOARCH != "amd64" {
		lack.detail = "not tried, because the site's marker is an image for amd64"
		return evidence{}, lack
	}
	for _, r := range usable {
		tag := registry.MarkerTag(r.Site)
		if lack.err = c.has(ctx, r, r.Marker, tag); lack.err == nil {
			// If the site has renamed the repository, the node's files may or may not translate the name.
			images := slices.Compact([]string{registry.MarkerRepository + ":" + tag, r.Marker + ":" + tag})
			return evidence{images: images, source: r.Site, isMarker: true}, nil
		}
		lack.detail = fmt.Sprintf("not tried, because %s does not serve the marker of %s", r.URL, r.Site)
		lack.fix = "check that this is the site's registry, and run: fanoutctl doctor " + r.Site
		if errors.Is(lack.err, registry.ErrUnauthorized) || errors.Is(lack.err, registry.ErrDenied) {
			lack.detail = fmt.Sprintf("not tried, because %s needs a valid login for %s", r.URL, r.Marker)
			lack.fix = "pass --username and --password-file of an account that may pull " + r.Marker
		}
	}
	return evidence{}, lack
}

// has returns nil if a registry serves a tag.
func (c *checker) has(ctx context.Context, r mirror.Registry, repository, tag string) error {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	config := registry.Config{URL: r.URL}
	if r.CA != "" {
		config.CAFile = filepath.Join(c.root, r.CA)
	}
	if c.User != "" {
		config.Username, config.Password = c.User, func() (string, error) { return c.Password, nil }
	}
	client, err := registry.New(config)
	if err != nil {
		return err
	}
	defer client.CloseIdle()
	_, err = client.Resolve(ctx, repository, tag)
	return err
}
