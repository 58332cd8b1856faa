package view

import (
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// FirstSite is the document of `init`, which creates the first site of a fabric.
type FirstSite struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	Group         string `json:"group"`
	// Config is the path of the agent's configuration file.
	Config string `json:"config"`
	// User is the name of the first administrator.
	User string `json:"user"`
	// Address is where other machines reach the site.
	Address string `json:"address,omitempty"`

	// Registry is the address to which users push images. It is empty if the site has no registry.
	Registry string `json:"registry,omitempty"`
	// RegistryType is the type of that registry, such as "harbor".
	RegistryType string `json:"registryType,omitempty"`
	// Clients describes who can pull from the embedded registry.
	Clients string `json:"clients,omitempty"`
	// PasswordFile is the path of the file with the password that User needs to push. It is empty if no
	// password was created.
	PasswordFile string `json:"passwordFile,omitempty"`
	// Image is an example of a ref that headquarters publishes, such as "team/app:1". If it is empty, Text
	// gives no example of a push.
	Image string `json:"image,omitempty"`

	// Shadow means that the site is in shadow mode: it only compares and reports, while Harbor's replication
	// still does the work.
	Shadow bool `json:"shadow,omitempty"`
	// Harbor describes what --harbor-setup has done. It is nil if there was nothing to do.
	Harbor *HarborSetup `json:"harbor,omitempty"`
	// HarborCommand is the command that creates the agent's account at Harbor. It is empty if the site needs
	// no account.
	HarborCommand string `json:"-"`

	// Start is the command that starts the agent. It is empty if the agent already runs.
	Start string `json:"start,omitempty"`
	// Service is the state of the agent's service, such as "active". It is empty if the service was not
	// started.
	Service string `json:"service,omitempty"`
	// Existed means that the site existed before the command ran.
	Existed bool `json:"existed,omitempty"`
	// Changed means that the command has created the site, set up its Harbor, installed a key for upgrades,
	// or started its service.
	Changed bool `json:"changed"`
	// UpgradeKeyAdded means that the command has installed a key for upgrades.
	UpgradeKeyAdded bool `json:"upgradeKeyAdded,omitempty"`
}

// Text describes what was created, and lists the next steps.
func (d FirstSite) Text(Style) string {
	if d.Existed {
		return d.existedText()
	}

	var out strings.Builder
	out.WriteString(harborStepText(d.Harbor, d.HarborCommand))
	out.WriteString("Created site " + d.Site + " of " + d.Group + " at " + d.Address + ", with " + d.User + " as administrator. ")
	if d.Start == "" {
		out.WriteString("Its agent runs: the service fanoutd is " + d.Service + ".\n\n")
	} else {
		out.WriteString("Start its agent:\n\n  " + d.Start + "\n\n")
	}

	if d.Clients != "" {
		out.WriteString("Registry: " + d.Clients + "\n\n")
	}
	if d.needsLogin() {
		d.writeLogin(&out)
	}
	if d.Registry != "" && d.Image != "" {
		d.writePushExample(&out)
	}
	d.writeJoinCommand(&out)
	if d.Shadow {
		d.writeShadowCommand(&out)
	}
	return out.String()
}

// existedText is Text for a site that existed before the command ran.
func (d FirstSite) existedText() string {
	text := "Site " + d.Site + " of " + d.Group + " exists already. "
	if d.Harbor != nil {
		return d.Harbor.Summary() + text + "It now has its account at Harbor.\n"
	}
	if d.UpgradeKeyAdded {
		return text + "It now has the key for upgrades.\n"
	}
	if d.Changed {
		return text + "Its service fanoutd was started.\n"
	}
	return text + "Nothing was changed.\n"
}

// needsLogin reports whether the command has created a password, which a push to the registry needs.
func (d FirstSite) needsLogin() bool { return d.PasswordFile != "" }

// writeLogin writes the commands with which the user trusts the registry's certificate and logs in.
func (d FirstSite) writeLogin(out *strings.Builder) {
	caFile := phrase.ShellQuote(filepath.Join(filepath.Dir(d.Config), "ca.crt"))
	dockerCAFile := phrase.ShellQuote("/etc/docker/certs.d/" + d.Registry + "/ca.crt")
	out.WriteString("A push needs a login. Let Docker or Podman trust the registry, and log in:\n\n  install -D -m 644 " +
		caFile + " " + dockerCAFile +
		"\n  docker login " + phrase.ShellQuote(d.Registry) + " -u " + d.User +
		" --password-stdin < " + phrase.ShellQuote(d.PasswordFile) + "\n\n")
}

// writeJoinCommand writes the command that lets another site join, with flags for a registry like this site's.
func (d FirstSite) writeJoinCommand(out *strings.Builder) {
	out.WriteString("Let other sites join. This prints the command for the next machine:\n\n" +
		"  fanoutctl token create --group " + d.Group + "/NAME --site SITE")
	if d.needsLogin() {
		out.WriteString(" --registry-host HOST")
	}
	out.WriteString("\n")
	if d.RegistryType == "harbor" {
		out.WriteString("\nFor a site with a Harbor, add to that command: --registry URL --harbor-setup\n")
	}
}

// writeShadowCommand writes the command that compares fanout with Harbor's replication.
func (d FirstSite) writeShadowCommand(out *strings.Builder) {
	url := "URL"
	if d.RegistryType == "harbor" {
		url = phrase.ShellQuote(d.Registry)
	}
	out.WriteString("\nThe site is in shadow mode, and changes no registry. When the other sites have joined, compare fanout with Harbor's\n" +
		"replication:\n\n  fanoutctl shadow report --url " + url + "\n")
}

// writePushExample writes the commands with which the user pushes and publishes a first image.
func (d FirstSite) writePushExample(out *strings.Builder) {
	_, host, found := strings.Cut(d.Registry, "://")
	if !found {
		host = d.Registry
	}
	out.WriteString("Push an image, and see where it is:\n\n  docker push " + host + "/" + d.Image +
		"\n  fanoutctl where " + d.Image + "\n\n")

	// Warn that a push may be found late, if the registry is external and --harbor-setup has not set it up to
	// notify the agent.
	notifies := "the registry notifies the agent of pushes (docs/install/registries.md)"
	if d.RegistryType == "harbor" {
		notifies = `Harbor notifies the agent of pushes ("fanoutctl harbor setup")`
	}
	isExternal := d.RegistryType != "" && d.RegistryType != "embedded"
	if isExternal && d.Harbor == nil {
		out.WriteString("Until " + notifies + ", a push may be found only after some minutes.\n" +
			"To publish an image at once, run:\n\n  fanoutctl publish " + d.Image + "\n\n")
	}
}

// FirstPod is the document of `init` in a pod of the Helm chart.
type FirstPod struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	Group         string `json:"group"`
	User          string `json:"user"`
	// Password lets User push to the embedded registry. It is empty if the site has no such registry.
	Password string `json:"password,omitempty"`
}

// Text describes what was created, and lists the next steps.
func (d FirstPod) Text(Style) string {
	text := "Created site " + d.Site + " of " + d.Group + ", with " + d.User + " as administrator.\n\n"
	if d.Password != "" {
		text += "Keep this password. " + d.User + " needs it to push, and it is not shown again:\n\n  " + d.Password + "\n\n"
	}
	return text + "To use fanoutctl on your own machine, run this in the pod, and then the line that it prints:\n\n" +
		"  fanoutctl token create --user " + d.User + "\n"
}
