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

// Setup tells "fanoutctl node check" from where a node should pull. It is stored on the node, beside the
// runtime's files. So the check needs no agent, and also works if a user has merged the runtime's files with
// existing settings.
type Setup struct {
	// Group is the group from which the node should pull.
	Group string `yaml:"group"`
	// Forbidden is the group from which the node must not pull, which is headquarters. It is empty if the node
	// is set up to pull from a registry of headquarters.
	Forbidden string `yaml:"forbidden,omitempty"`
	// Names are the hosts of headquarters, as they appear in the names of images.
	Names []string `yaml:"names"`
	// Foreign are the hosts of other registries, whose images headquarters keeps in projects.
	Foreign []string `yaml:"foreign,omitempty"`
	// Account is the pull account of the node's own login, if it has one. Its secret is in SecretFile.
	Account string `yaml:"account,omitempty"`
	// Registries are the registries of Group.
	Registries []Registry `yaml:"registries"`
	// Files are the paths of the runtime's files on the node.
	Files []string `yaml:"files"`
}

// Registry is a registry of the node's group.
type Registry struct {
	Site string `yaml:"site"`
	URL  string `yaml:"url"`
	// CA is the path of a file with the registry's CAs. If it is empty, the node uses the CAs of its operating
	// system.
	CA string `yaml:"ca,omitempty"`
	// Marker is the repository of the site's marker in this registry. The marker is a small image that the
	// agent keeps there.
	Marker string `yaml:"marker"`
	// Foreign maps each foreign host to a repository in the project for that host, with which the check can
	// test the node's login. The repository need not exist.
	Foreign map[string]string `yaml:"foreign,omitempty"`
}

// SetupFile returns the path of a runtime's Setup on a node.
func SetupFile(runtime string) string { return "/etc/fanout-node/" + runtime + ".setup" }

// addSetup adds the file with the Setup for a node of the given group. It must be called last, because it
// lists the files that were added before.
func (m *Mirror) addSetup(group string) error {
	setup := Setup{Group: group, Forbidden: m.forbiddenGroup(group), Account: m.account}
	for _, name := range m.Names {
		if _, isForeign := m.Projects[name]; isForeign {
			setup.Foreign = append(setup.Foreign, name)
		} else {
			setup.Names = append(setup.Names, name)
		}
	}
	for _, f := range m.Files {
		setup.Files = append(setup.Files, f.Path)
	}
	for _, s := range m.Sources {
		if s.group == group { // with --parent, some sources belong to the parent group
			setup.Registries = append(setup.Registries, m.describeRegistry(s))
		}
	}

	text, err := yaml.Marshal(setup)
	if err != nil {
		return fmt.Errorf("writing %s: %w", SetupFile(m.Runtime), err)
	}
	m.addFile(SetupFile(m.Runtime), "# Only \"fanoutctl node check\" reads this file.\n"+string(text))
	return nil
}

// forbiddenGroup returns the headquarters of a group, or "" if the nodes are meant to pull from there.
func (m *Mirror) forbiddenGroup(group string) string {
	headquarters := grouppath.Headquarters(group)
	for _, s := range m.Sources {
		if s.group == headquarters {
			return ""
		}
	}
	return headquarters
}

// describeRegistry returns the entry in the Setup for a registry from which the nodes pull. Its repositories
// have the names under which that registry stores them.
func (m *Mirror) describeRegistry(s Source) Registry {
	renames, _ := rename.New(s.rules) // the site has already validated its rules
	foreign := map[string]string{}
	for name, project := range m.Projects {
		foreign[name] = renames.Name(project + "/" + probe.Repository)
	}

	return Registry{
		Site:    s.Site,
		URL:     s.URL,
		CA:      m.caPath(s),
		Marker:  renames.Name(registry.MarkerRepository),
		Foreign: foreign,
	}
}

// caPath returns the path of the file from which the runtime reads the CAs of a source. It returns "" if the
// source has none.
func (m *Mirror) caPath(s Source) string {
	if s.caPEM == "" {
		return ""
	}

	var candidates []string
	for _, f := range m.Files {
		if path.Base(f.Path) == caFileName && strings.Contains(f.Content, s.caPEM) {
			candidates = append(candidates, f.Path)
		}
	}
	if len(candidates) == 0 {
		return ""
	}

	// Some runtimes have a file for each source, in a directory with the source's host. That file is preferred.
	for _, candidate := range candidates {
		if path.Base(path.Dir(candidate)) == s.host {
			return candidate
		}
	}
	return candidates[0]
}
