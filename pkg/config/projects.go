package config

// Values of registry.projects.
const (
	// Same means as at headquarters.
	Same = "same"
	// Public and Private are who may pull without a login.
	Public, Private = "public", "private"
	// Unlimited is a quota.
	Unlimited = "unlimited"
	// None leaves something out.
	None = "none"
)

// Projects says how projects are set up that the agent creates in Harbor.
type Projects struct {
	// Visibility is same, public or private.
	Visibility string `yaml:"visibility"`
	// Quota is same, unlimited or a size.
	Quota string `yaml:"quota"`
	// Metadata is same or none: whether the other settings, about scans and pulls, are those of headquarters.
	Metadata string `yaml:"metadata"`
}

var defaultProjects = Projects{Visibility: Same, Quota: Same, Metadata: Same}

// AskAbove reports whether some setting depends on headquarters.
func (p Projects) AskAbove() bool {
	return p.Visibility == Same || p.Quota == Same || p.Metadata == Same
}

// StorageLimit returns the quota in bytes; -1: none; 0: as at headquarters.
func (p Projects) StorageLimit() int64 {
	if p.Quota == Unlimited {
		return -1
	}
	n, _ := ParseSize(p.Quota) // 0 for Same; others were validated
	return int64(n)
}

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
	if p.Quota != Same && p.StorageLimit() == 0 {
		v.fail(key+".quota", "%q is not a quota; write same, unlimited, or a size such as 50GiB", p.Quota)
	}
}
