package config

// These are the values of the keys below registry.projects.
const (
	// Same copies a setting from the project at headquarters.
	Same = "same"
	// Public is the visibility of a project from which everybody may pull without a login.
	Public = "public"
	// Private is the visibility of a project from which a pull needs a login.
	Private = "private"
	// Unlimited is the quota of a project without a storage limit.
	Unlimited = "unlimited"
	// None is the value of Projects.Metadata that copies no settings.
	None = "none"
)

// Projects contains the settings of the projects that the agent creates in Harbor.
type Projects struct {
	// Visibility is same, public or private.
	Visibility string `yaml:"visibility"`
	// Quota is same, unlimited or a size.
	Quota string `yaml:"quota"`
	// Metadata is same or none. With same, the settings for scans and pulls are copied from headquarters.
	Metadata string `yaml:"metadata"`
}

var defaultProjects = Projects{Visibility: Same, Quota: Same, Metadata: Same}

// AskAbove reports whether a setting is copied from headquarters, so that the agent must ask the groups above
// for it.
func (p Projects) AskAbove() bool {
	return p.Visibility == Same || p.Quota == Same || p.Metadata == Same
}

// StorageLimit returns the quota in bytes. It returns -1 if the quota is unlimited, and 0 if it is the same as
// at headquarters.
func (p Projects) StorageLimit() int64 {
	if p.Quota == Unlimited {
		return -1
	}
	// ParseSize fails and returns 0 for Same. Validation has refused all other values that are not a size.
	n, _ := ParseSize(p.Quota)
	return int64(n)
}

// validateProjects checks registry.projects.
func (c *Config) validateProjects(v *validator) {
	p := c.Registry.Projects
	const key = "registry.projects"
	if c.Registry.Type != "harbor" && p != defaultProjects {
		v.fail(key, "is only for type harbor; remove it")
		return
	}

	if p.Visibility != Same && p.Visibility != Public && p.Visibility != Private {
		v.fail(key+".visibility", "%q is not one of same, public, private", p.Visibility)
	}
	if p.Metadata != Same && p.Metadata != None {
		v.fail(key+".metadata", "%q is not one of same, none", p.Metadata)
	}
	_, sizeErr := ParseSize(p.Quota)
	if p.Quota != Same && p.Quota != Unlimited && sizeErr != nil {
		v.fail(key+".quota", "%q is not a quota; write same, unlimited, or a size such as 50GiB", p.Quota)
	}
}
