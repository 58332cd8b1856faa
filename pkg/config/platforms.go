package config

import "regexp"

// platformName matches OS/ARCHITECTURE[/VARIANT].
var platformName = regexp.MustCompile(`^[a-z0-9]+/[a-z0-9_-]+(/[a-z0-9.]+)?$`)

// validatePlatforms checks subscribe.platforms.
func (c *Config) validatePlatforms(v *validator) {
	const key = "subscribe.platforms"
	switch {
	case len(c.Subscribe.Platforms) == 0:
		return
	case c.Headquarters():
		v.fail(key, "is only for sites below headquarters, because headquarters keeps all published images; remove it")
	case c.Witness():
		v.fail(key, "is only for sites with a registry, and this site is a witness; remove it")
	}

	for i, p := range c.Subscribe.Platforms {
		if !platformName.MatchString(p) {
			v.failItem(key, i, "%q is not a platform; write OS/ARCHITECTURE[/VARIANT], such as linux/amd64 or linux/arm/v7", p)
		}
	}
}
