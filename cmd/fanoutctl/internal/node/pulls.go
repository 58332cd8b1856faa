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
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// testImage is an image that only the node's group has, so a successful pull proves that the runtime uses the
// site. It is either the probe, which embedded registries serve for this purpose, or the marker, which every
// agent keeps in its registry.
type testImage struct {
	refs   []string // the possible names as REPOSITORY:TAG; the runtime must be able to pull one of them
	source string   // the group or the site that has the image
	// isMarker is true if the image is a marker. A node can't pull a marker under the name of a foreign
	// registry, which is a registry other than headquarters.
	isMarker bool
}

// checkPulls makes the test pulls. It reports whether the runtime has pulled the test image from the site and
// has not fallen back to headquarters.
//
// usable are the site's registries that answer, and must not be empty. badSetting is a setting that makes the
// runtime ignore the node's files, or nil.
func (c *checker) checkPulls(ctx context.Context, usable []mirror.Registry, badSetting *problem) (pullsFromSite bool) {
	image, noImage := c.findTestImage(ctx, usable)
	if noImage != nil {
		c.reportNoTestImage(noImage)

		// These checks work without a test image.
		c.checkPullsWithoutPodSecret(ctx, usable[0], false /* hasProbe */)
		c.checkFallback(ctx, badSetting)
		return false
	}

	if !c.pullUnderEachName(ctx, image, badSetting) {
		return false
	}
	hasProbe := !image.isMarker
	c.checkPullsWithoutPodSecret(ctx, usable[0], hasProbe)
	fallsBack := c.checkFallback(ctx, badSetting)
	return !fallsBack
}

// reportNoTestImage records why there is no test image. That is only a warning, unless the registry has refused
// a login that the user has passed in order to get the test pull.
func (c *checker) reportNoTestImage(p *problem) {
	if !c.givenLogin().isNone() && isRefusal(p.err) {
		p.cause = "password"
		c.report("pull", view.CheckFail, p)
		return
	}
	c.report("pull", view.CheckWarn, p)
}

// pullUnderEachName pulls the test image under each registry host that the node redirects to its site.
// c.setup.Names has the hosts of headquarters, and c.setup.Foreign has the others, such as docker.io. It returns
// false after the first failed pull.
func (c *checker) pullUnderEachName(ctx context.Context, image testImage, badSetting *problem) (passed bool) {
	for _, name := range slices.Concat(c.setup.Names, c.setup.Foreign) {
		check := "pull " + name
		if image.isMarker && slices.Contains(c.setup.Foreign, name) {
			c.report(check, view.CheckWarn, &problem{
				cause:  "unproven",
				detail: "not tried, because the site's registry has no test image for a foreign name",
			})
			continue
		}

		if err := c.pullAny(ctx, name, image.refs); err != nil {
			c.report(check, view.CheckFail, c.failedPullProblem(image, err, badSetting))
			return false // the other names would fail in the same way, and may take as long
		}
		c.pass(check, "comes from "+image.source)
	}
	return true
}

// failedPullProblem explains a failed pull. If there is a bad setting, the problem has no fix, because the
// setting is reported separately with its own fix.
func (c *checker) failedPullProblem(image testImage, err error, badSetting *problem) *problem {
	const proxyHint = "if it uses an HTTP proxy, add the site to its NO_PROXY"
	p := &problem{
		cause:  "pull",
		detail: "the runtime did not get an image that " + image.source + " has",
		err:    err,
		fix:    c.runtime.reloadHint() + "; " + proxyHint,
	}
	if errors.Is(err, errPullTimeout) {
		p = &problem{
			cause:  "slow",
			detail: fmt.Sprintf("the runtime did not get an empty image within %s", pullTimeout),
			fix:    "the runtime waits for a machine that does not answer: start it, or set up the node without it; " + proxyHint,
		}
	}

	if badSetting != nil {
		p.fix = ""
	}
	return p
}

var errPullTimeout = errors.New("the pull takes too long")

// newProbeRef returns a new REPOSITORY:TAG of the probe that only the given group serves.
func newProbeRef(group string) string { return probe.Repository + ":" + probe.NewTag(group) }

// pullAny pulls the refs from the registry host name, one after another, until a pull succeeds. It removes the
// pulled image again. If all pulls fail, it returns the first error.
func (c *checker) pullAny(ctx context.Context, name string, refs []string) (firstErr error) {
	for _, ref := range refs {
		err := c.pullAndRemove(ctx, name+"/"+ref, c.givenLogin())
		if err == nil {
			return nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return firstErr
}

// pull makes the runtime pull an image, and passes podLogin as the secret of a pod. It returns errPullTimeout
// if the pull takes longer than pullTimeout.
func (c *checker) pull(ctx context.Context, image string, podLogin login) error {
	// Use a timer instead of a deadline, because gRPC would send a deadline to the runtime. The runtime might
	// then fail first, and its error would hide errPullTimeout.
	pullCtx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	timer := time.AfterFunc(pullTimeout, func() { stop(errPullTimeout) })
	defer timer.Stop()

	if err := c.runtime.pull(pullCtx, image, podLogin); err != nil {
		return cmp.Or(context.Cause(pullCtx), err)
	}
	return nil
}

// pullAndRemove pulls an image and removes it again. It returns only the error of the pull. A failed removal
// is recorded as a warning.
func (c *checker) pullAndRemove(ctx context.Context, image string, podLogin login) error {
	if err := c.pull(ctx, image, podLogin); err != nil {
		return err
	}

	removeCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	if err := c.runtime.remove(removeCtx, image); err != nil {
		c.report("cleanup", view.CheckWarn, &problem{
			cause:  "runtime",
			detail: "an empty image is left on the node",
			fix:    "remove " + image,
			err:    err,
		})
	}
	return nil
}

// findTestImage returns the probe if a registry serves it, or else the marker of a site. If it finds neither,
// it returns a problem with the reason.
func (c *checker) findTestImage(ctx context.Context, usable []mirror.Registry) (testImage, *problem) {
	account := cmp.Or(c.givenLogin(), c.ownLogin())
	for _, r := range usable {
		tag := probe.NewTag(c.setup.Group)
		if c.resolveTag(ctx, r, account, probe.Repository, tag) == nil {
			return testImage{refs: []string{probe.Repository + ":" + tag}, source: c.setup.Group}, nil
		}
	}
	return c.findMarker(ctx, usable, account)
}

// findMarker returns the marker of the first registry that serves its own. If none does, it returns the problem
// of the last registry.
func (c *checker) findMarker(ctx context.Context, usable []mirror.Registry, account login) (testImage, *problem) {
	if goruntime.GOARCH != "amd64" {
		return testImage{}, &problem{cause: "unproven", detail: "not tried, because the site's marker is an image for amd64"}
	}

	var lastProblem *problem
	for _, r := range usable {
		tag := registry.MarkerTag(r.Site)
		if err := c.resolveTag(ctx, r, account, r.Marker, tag); err != nil {
			lastProblem = noMarkerProblem(r, err)
			continue
		}

		// The site may store the marker under another repository name (r.Marker). The node's files may or may not
		// translate the usual name to that one, so both are tried.
		refs := slices.Compact([]string{registry.MarkerRepository + ":" + tag, r.Marker + ":" + tag})
		return testImage{refs: refs, source: r.Site, isMarker: true}, nil
	}
	return testImage{}, lastProblem
}

// noMarkerProblem explains the error with which a registry has answered the request for its marker.
func noMarkerProblem(r mirror.Registry, err error) *problem {
	p := &problem{cause: "unproven", err: err}
	if isRefusal(err) {
		p.detail = fmt.Sprintf("not tried, because %s needs a valid login for %s", r.URL, r.Marker)
		p.fix = "pass --username and --password-file of an account that may pull " + r.Marker
	} else {
		p.detail = fmt.Sprintf("not tried, because %s does not serve the marker of %s", r.URL, r.Site)
		p.fix = "check that this is the site's registry, and run: fanoutctl doctor " + r.Site
	}
	return p
}

// resolveTag looks up a tag directly in a registry, without the runtime. It returns nil if the registry serves
// the tag.
func (c *checker) resolveTag(ctx context.Context, r mirror.Registry, account login, repository, tag string) error {
	return c.withRegistryClient(ctx, r, account, func(ctx context.Context, client *registry.Client) error {
		_, err := client.Resolve(ctx, repository, tag)
		return err
	})
}

// withRegistryClient calls f with a client for the registry and a context that ends after requestTimeout. The
// client is anonymous if account has no user.
func (c *checker) withRegistryClient(
	ctx context.Context, r mirror.Registry, account login, f func(context.Context, *registry.Client) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	config := registry.Config{URL: r.URL}
	if r.CA != "" {
		config.CAFile = filepath.Join(c.root, r.CA)
	}
	if !account.isNone() {
		config.Username = account.user
		config.Password = func() (string, error) { return account.password, nil }
	}

	client, err := registry.New(config)
	if err != nil {
		return err
	}
	defer client.CloseIdle()
	return f(ctx, client)
}
