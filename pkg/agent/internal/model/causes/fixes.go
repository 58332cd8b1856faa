package causes

import (
	"errors"
	"io/fs"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
)

// These fixes replace the default fix of a cause at some sites, or for some errors. fixOf chooses among them.
var (
	fixRename = template{"fix-rename", "give {repository} a name that {registry} accepts, with registry.names in the " +
		"configuration of {site}, and restart its agent"}
	fixAddProject = template{"fix-add-project", `put {repository} into a project: set registry.names: [{match: "*", ` +
		`as: "library/*"}] in the configuration of {site}, and restart its agent`}
	fixOtherProject = template{"fix-other-project", "give {repository} another project in {registry}, with " +
		"registry.names in the configuration of {site}, and restart its agent"}
	fixKeepLess = template{"fix-keep-less", "lower subscribe.keep of {group}, unpublish other images, lower " +
		"holds.duration at headquarters to free images held for rollbacks, or enlarge the disk of {storage}"}
	fixHarborSetup   = template{"fix-harbor-setup", "as an administrator of Harbor, run at {site}: {setup}"}
	fixHarborAccount = template{"fix-harbor-account", "{username} has expired or is disabled, or {passwordFile} has the " +
		"wrong password; as an administrator of Harbor, run at {site}: {setup}"}
	fixHarborFile = template{"fix-harbor-file", "remove the file {file} from the storage of {registry}, and run fanoutctl verify " +
		"{site} --repair; if no other site has the layer, also empty the Redis cache of Harbor's registry, and push {ref} again"}
	fixPasswordRights = template{"fix-password-rights",
		"let the user of fanoutd read {passwordFile}; under systemd it must not be in /home or /root"}
	fixPassword = template{"fix-password", "write the password of {username} into {passwordFile}"}
)

// fixesBelowHeadquarters maps a cause to the fix that applies at sites below headquarters. Most of these fixes
// rename the repository, because such a site can use other names in its registry. No fix advises to
// unsubscribe: the site would still receive the repository if a group below subscribes to it.
var fixesBelowHeadquarters = map[string]template{
	"repository-name":      fixRename,
	"name-without-project": fixAddProject,
	"proxy-cache":          fixOtherProject,
	"project-name":         fixOtherProject,
	"image-does-not-fit":   fixKeepLess,
}

// fixOf returns the fix for an error whose cause is c. The fix can depend on the site's place in the tree, on
// the type of its registry, and on the error. The default is the fix of c.
func (x *Explainer) fixOf(c Cause, err error) template {
	if fix, differs := fixesBelowHeadquarters[c.Name]; differs && !x.Config.Headquarters() {
		return fix
	}

	isHarbor := x.Config.Registry.Type == registry.TypeHarbor
	if c.Name == cause.NoAccount && isHarbor {
		return fixHarborSetup
	}
	if c.Name == cause.BlobDamaged && isHarbor {
		return fixHarborFile
	}
	if c.Name == "credentials" {
		return x.credentialsFix(c, err)
	}
	return c.fixTemplate()
}

// credentialsFix returns the fix for a password that can't be read, or that the registry refuses. c is the cause
// of err.
func (x *Explainer) credentialsFix(c Cause, err error) template {
	if errors.Is(err, fs.ErrPermission) {
		return fixPasswordRights
	}
	if x.Config.Registry.PasswordFile == "" {
		return c.fixTemplate() // The fixes below name that file.
	}

	// Harbor gives the same response for an expired account, a disabled account and a wrong password. The setup
	// command repairs all three.
	registryErr, isRegistryErr := errors.AsType[*registry.Error](err)
	hasResponded := isRegistryErr && registryErr.Status != 0
	if hasResponded && x.Config.Registry.Type == registry.TypeHarbor {
		return fixHarborAccount
	}
	return fixPassword
}
