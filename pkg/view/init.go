package view

import (
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// FirstSite is the document of `init`.
type FirstSite struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	Group         string `json:"group"`
	Config        string `json:"config"`
	User          string `json:"user"`
	// Address at which other machines reach the site.
	Address string `json:"address,omitempty"`
	// Registry is where to push images; empty: the site has none.
	Registry string `json:"registry,omitempty"`
	// RegistryType is its type, such as "harbor".
	RegistryType string `json:"registryType,omitempty"`
	// Clients says who can pull from the agent's own registry.
	Clients string `json:"clients,omitempty"`
	// PasswordFile has the password with which User pushes to it; empty: none was created.
	PasswordFile string `json:"passwordFile,omitempty"`
	// Image is an example of what headquarters publishes, such as "team/app:1"; empty: the text has none.
	Image string `json:"image,omitempty"`
	// Shadow means that the site is in shadow mode, beside Harbor's replication.
	Shadow bool `json:"shadow,omitempty"`
	// Harbor is what --harbor-setup has done. It is nil if there was nothing to do.
	Harbor *HarborSetup `json:"harbor,omitempty"`
	// HarborCommand gives the agent its account at Harbor. It is empty if the site needs none.
	HarborCommand string `json:"-"`
	// Start is the command that starts the agent; empty: it runs.
	Start string `json:"start,omitempty"`
	// Service is the state of the agent's service, such as "active"; empty: it was not started.
	Service string `json:"service,omitempty"`
	// Existed means that the site was there before the command.
	Existed bool `json:"existed,omitempty"`
	// Changed means that the command has created the site, set up its Harbor, or started its service.
	Changed bool `json:"changed"`
}

// Text returns the next steps.
func (d FirstSite) Text(Style) string {
	if d.Existed {
		text := "Site " + d.Site + " of " + d.Group + " exists already. "
		if d.Harbor != nil {
			return d.Harbor.Summary() + text + "It now has its account at Harbor.\n"
		}
		if d.Changed {
			return text + "Its service fanoutd was started.\n"
		}
		return text + "Nothing was changed.\n"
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
	if d.PasswordFile != "" {
		out.WriteString("A push needs a login. Let Docker or Podman trust the registry, and log in:\n\n  install -D -m 644 " +
			phrase.ShellQuote(filepath.Join(filepath.Dir(d.Config), "ca.crt")) + " " + phrase.ShellQuote("/etc/docker/certs.d/"+d.Registry+"/ca.crt") +
			"\n  docker login " + phrase.ShellQuote(d.Registry) + " -u " + d.User + " --password-stdin < " + phrase.ShellQuote(d.PasswordFile) + "\n\n")
	}
	if d.Registry != "" && d.Image != "" {
		_, host, found := strings.Cut(d.Registry, "://")
		if !found {
			host = d.Registry
		}
		out.WriteString("Push an image, and see where it is:\n\n  docker push " + host + "/" + d.Image + "\n  fanoutctl where " + d.Image + "\n\n")
		notifies := "the registry notifies the agent of pushes (docs/registries.md)"
		if d.RegistryType == "harbor" {
			notifies = `Harbor notifies the agent of pushes ("fanoutctl harbor setup")`
		}
		if d.RegistryType != "" && d.RegistryType != "embedded" && d.Harbor == nil {
			out.WriteString("Until " + notifies + ", a push may be found only after some minutes.\n" +
				"To publish an image at once, run:\n\n  fanoutctl publish " + d.Image + "\n\n")
		}
	}
	out.WriteString("Let other sites join. This prints the command for the next machine:\n\n" +
		"  fanoutctl token create --group " + d.Group + "/NAME --site SITE")
	if d.PasswordFile != "" {
		out.WriteString(" --registry-host HOST")
	}
	out.WriteString("\n")
	if d.RegistryType == "harbor" {
		out.WriteString("\nFor a site with a Harbor, add to that command: --registry URL --harbor-setup\n")
	}
	if d.Shadow {
		url := "URL"
		if d.RegistryType == "harbor" {
			url = phrase.ShellQuote(d.Registry)
		}
		out.WriteString("\nThe site is in shadow mode, and changes no registry. When the other sites have joined, compare fanout with Harbor's\n" +
			"replication:\n\n  fanoutctl shadow report --url " + url + "\n")
	}
	return out.String()
}

// FirstPod is the document of `init` in a pod of the Helm chart.
type FirstPod struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	Group         string `json:"group"`
	User          string `json:"user"`
	// Password lets User push to the embedded registry. It is empty if the site has none.
	Password string `json:"password,omitempty"`
}

// Text returns the next steps.
func (d FirstPod) Text(Style) string {
	text := "Created site " + d.Site + " of " + d.Group + ", with " + d.User + " as administrator.\n\n"
	if d.Password != "" {
		text += "Keep this password. " + d.User + " needs it to push, and it is not shown again:\n\n  " + d.Password + "\n\n"
	}
	return text + "To use fanoutctl on your own machine, run this in the pod, and then the line that it prints:\n\n" +
		"  fanoutctl token create --user " + d.User + "\n"
}
