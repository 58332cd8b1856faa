package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/pkg/view"
)

// checkUnknown is the state of a check that can't be made from this machine, as in "fanoutctl doctor". It is
// not a warning, because even a healthy node gets this state if headquarters uses a Harbor.
const checkUnknown = "unknown"

// checkFallback checks that the runtime does not fall back to headquarters for images that the site lacks. It
// reports whether it has found a fallback.
//
// The test uses the probe, an empty test image that embedded registries serve. Each tag of the probe is served by
// only one group. checkFallback pulls a tag that only headquarters serves, so a successful pull is a fallback. It
// tries each of c.setup.Names, which are the hosts of headquarters in the names of images.
//
// badSetting is a setting that makes the runtime ignore the node's files, or nil.
func (c *checker) checkFallback(ctx context.Context, badSetting *problem) (fallsBack bool) {
	if c.mayPullFromHeadquarters() {
		return false
	}
	headquarters := c.setup.Forbidden

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	for _, name := range c.setup.Names {
		image := name + "/" + newProbeRef(headquarters)
		isPulled := c.pullAndRemove(ctx, image, c.givenLogin()) == nil
		if isPulled {
			c.reportFallback(name, badSetting)
			return true
		}
	}

	// The failed pulls prove that there is no fallback only if headquarters serves the probe now. Otherwise
	// the result is unknown.
	for _, name := range c.setup.Names {
		if !c.headquartersServesProbe(ctx, name) {
			c.report("fallback "+name, checkUnknown, &problem{
				detail: "a fallback to headquarters was not tested, which is normal if that has a Harbor or can't be reached",
			})
		}
	}
	return false
}

// mayPullFromHeadquarters reports whether the node is set up to pull from headquarters, so that such a pull is
// no fallback. For any other node, the setup names the group of headquarters as forbidden.
func (c *checker) mayPullFromHeadquarters() bool { return c.setup.Forbidden == "" }

// reportFallback records that the runtime has pulled from headquarters under the host name. If there is a bad
// setting, it gives no fix, because that setting is reported with its own.
func (c *checker) reportFallback(name string, badSetting *problem) {
	p := &problem{
		cause:  "fallback",
		detail: "the runtime gets from headquarters what the site lacks, also before its wave",
	}
	if badSetting == nil {
		p.fix = "remove other sources for " + name + " from the runtime's settings, and " + c.runtime.reloadHint()
	}
	c.report("fallback "+name, view.CheckFail, p)
}

// headquartersServesProbe reports whether the original host of a registry name serves the probe of
// headquarters. It asks that host directly, without the runtime. It uses the CA of the site's registry, since
// embedded registries usually have the same CA.
func (c *checker) headquartersServesProbe(ctx context.Context, name string) bool {
	original := mirror.Registry{URL: c.originalURL(name), CA: c.setup.Registries[0].CA}
	var anonymous login
	return c.resolveTag(ctx, original, anonymous, probe.Repository, probe.NewTag(c.setup.Forbidden)) == nil
}

// checkRegistriesFile reports the entries in registries.yaml that make k3s or RKE2 fall back to the original
// host. It is needed because a Harbor does not serve the probe, so checkFallback can't detect a fallback to a
// Harbor.
func (c *checker) checkRegistriesFile() {
	file := mirror.RegistriesFile(c.runtimeName)
	if file == "" {
		return // the runtime is neither k3s nor RKE2
	}

	names, err := c.fallbackEntries(file)
	if err != nil {
		c.report("configs", view.CheckWarn, &problem{
			cause:  "unproven",
			err:    err,
			detail: "not checked, because " + file + " can't be read",
			fix:    "run this command as root, or correct that file",
		})
		return
	}

	for _, name := range names {
		// A fallback to headquarters is a failure, since the node could get a release before the site's turn in a
		// rollout. Any other fallback, such as to docker.io, is only a warning.
		state := view.CheckWarn
		isHeadquarters := slices.Contains(c.setup.Names, name)
		if isHeadquarters && !c.mayPullFromHeadquarters() {
			state = view.CheckFail
		}
		c.report("configs "+name, state, &problem{
			cause:  "configs-entry",
			detail: fmt.Sprintf(mirror.FallbackEntryFormat, file, name),
			fix:    "remove that entry, and " + c.runtime.reloadHint() + "; " + mirror.FallbackLoginHint,
		})
	}
}

// fallbackEntries reads the node's registries.yaml at the path file, and returns the registry names for which
// it causes a fallback.
func (c *checker) fallbackEntries(file string) ([]string, error) {
	data, err := files.ReadFile(filepath.Join(c.root, file))
	if err != nil {
		return nil, err
	}
	return mirror.HostsWithFallback(data, slices.Concat(c.setup.Names, c.setup.Foreign))
}
