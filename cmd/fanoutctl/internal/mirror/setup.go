package mirror

import (
	"fmt"
	"path"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/registry"
)

// Setup tells "fanoutctl node check" what a node's other files should achieve. It is one of the files, so the check needs
// no agent, and also works if somebody has merged the others with their own.
type Setup struct {
	// Group is the group from which the node should pull.
	Group string `yaml:"group"`
	// Forbidden is the group from which it must not pull: headquarters, unless that is a source.
	Forbidden string `yaml:"forbidden,omitempty"`
	// Names are the hosts of headquarters, as they appear in the names of images.
	Names []string `yaml:"names"`
	// Foreign are the hosts of other registries, whose images headquarters keeps in projects.
	Foreign []string `yaml:"foreign,omitempty"`
	// Account is the node's own login. Its secret is in SecretFile.
	Account string `yaml:"account,omitempty"`
	// Registries are those of Group.
	Registries []Registry `yaml:"registries"`
	// Files are the paths of the other files.
	Files []string `yaml:"files"`
}

// Registry is a registry of the node's group.
type Registry struct {
	Site string `yaml:"site"`
	URL  string `yaml:"url"`
	// CA is the path of a file with its authorities; empty: those of the node's system.
	CA string `yaml:"ca,omitempty"`
	// Marker is the repository of the site's marker in that registry.
	Marker string `yaml:"marker"`
	// Foreign has for each foreign host a repository in the project that stands for it. That repository need not exist.
	Foreign map[string]string `yaml:"foreign,omitempty"`
}

// SetupFile returns the path of a runtime's Setup on a node.
func SetupFile(runtime string) string { return "/etc/fanout-node/" + runtime + ".setup" }

// addSetup adds the Setup. Call it last, because it lists the files that were added before.
func (m *Mirror) addSetup(group string) error {
	setup := Setup{Group: group, Forbidden: grouppath.Headquarters(group), Account: m.account}
	for _, name := range m.Names {
		if m.Projects[name] == "" {
			setup.Names = append(setup.Names, name)
		} else {
			setup.Foreign = append(setup.Foreign, name)
		}
	}
	for _, f := range m.Files {
		setup.Files = append(setup.Files, f.Path)
	}
	for _, s := range m.Sources {
		if s.group == setup.Forbidden {
			setup.Forbidden = ""
		}
		if s.group == group {
			names, _ := rename.New(s.rules) // the site has checked them
			foreign := map[string]string{}
			for name, project := range m.Projects {
				foreign[name] = names.Name(project + "/" + probe.Repository)
			}
			setup.Registries = append(setup.Registries, Registry{
				Site:    s.Site,
				URL:     s.URL,
				CA:      m.caPath(s),
				Marker:  names.Name(registry.MarkerRepository),
				Foreign: foreign,
			})
		}
	}
	text, err := yaml.Marshal(setup)
	if err != nil {
		return fmt.Errorf("writing %s: %w", SetupFile(m.Runtime), err)
	}
	m.addFile(SetupFile(m.Runtime), "# Only \"fanoutctl node check\" reads this file.\n"+string(text))
	return nil
}

// caPath returns the file from which the runtime reads the authorities of a source.
func (m *Mirror) caPath(s Source) (found string) {
	if s.caPEM == "" {
		return ""
	}
	for _, f := range m.Files {
		if path.Base(f.Path) != caFileName || !strings.Contains(f.Content, s.caPEM) {
			continue
		}
		if found == "" || path.Base(path.Dir(f.Path)) == s.host { // some runtimes have a file for each source
			found = f.Path
		}
	}
	return found
}
