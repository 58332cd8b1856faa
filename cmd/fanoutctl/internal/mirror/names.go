package mirror

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/text/advice"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// In this package, a "name" is the registry host at the start of an image's name. It belongs either to
// headquarters, or to a foreign registry such as docker.io. Headquarters keeps the images of a foreign
// registry in a project. For example, with --name docker.io=hub, the image docker.io/library/nginx is the
// repository hub/library/nginx.
//
// A "source" is the registry of a site from which the nodes pull. Its rules (the setting registry.names) may
// store a repository under another name than headquarters does.

var validProject = regexp.MustCompile(`^[a-z0-9]+([._-][a-z0-9]+)*$`)

// setNames sets m.Names and m.Projects from the values of --name. Each value is HOST for headquarters, or
// HOST=PROJECT for a foreign registry. If there is no value for headquarters, the addresses of the registries
// of the group hq are used.
func (m *Mirror) setNames(hq *adminv1.TreeGroup, names []string) error {
	isHeadquarters := func(name string) bool { return !strings.Contains(name, "=") }
	if !slices.ContainsFunc(names, isHeadquarters) {
		var headquartersURLs []string
		for _, s := range hq.GetMembers() {
			headquartersURLs = append(headquartersURLs, registryURLs(s)...)
		}
		if len(headquartersURLs) == 0 {
			return &advice.Error{
				What: "this agent knows no host name of headquarters' registry",
				Hint: "Name the registry that your manifests use, such as: --name hq.example.com:5000",
			}
		}
		names = slices.Concat(headquartersURLs, m.externalURLs(hq), names)
	}

	for _, name := range names {
		if err := m.addName(name); err != nil {
			return fmt.Errorf("--name: %w", err)
		}
	}
	return nil
}

// externalURLs returns the external_url of each Harbor of headquarters, if other machines can reach it. Behind
// a load balancer, Kubernetes manifests use these addresses, and not the addresses at which the agents reach
// their Harbors.
func (m *Mirror) externalURLs(hq *adminv1.TreeGroup) (urls []string) {
	hasHarbor := false
	for _, s := range hq.GetMembers() {
		hasHarbor = hasHarbor || s.GetRegistryType() == "harbor"
		if _, err := parseAddress(s.GetExternalUrl()); err == nil {
			urls = append(urls, s.GetExternalUrl())
		}
	}

	if hasHarbor && len(urls) == 0 {
		m.warn("the external_url of headquarters' Harbor is not known, so the files may lack the name that your " +
			"manifests use; if they do, give it with --name")
	}
	return slices.DeleteFunc(urls, func(u string) bool { return !hosts.IsRemote(hosts.OfURL(u)) })
}

// addName adds one name, which is given as HOST or HOST=PROJECT. It ignores a name that was already added with
// the same meaning.
func (m *Mirror) addName(name string) error {
	address, project, isForeign := strings.Cut(name, "=")
	u, err := parseAddress(address)
	if err != nil {
		return err
	}
	if isForeign && !validProject.MatchString(project) {
		return fmt.Errorf("%.100q is not a project; write the first part of the names at headquarters, such as docker.io=hub", project)
	}

	if slices.Contains(m.Names, u.Host) {
		if m.Projects[u.Host] != project {
			return fmt.Errorf("%s is given with two meanings; give each registry once", u.Host)
		}
		return nil
	}
	m.Names = append(m.Names, u.Host)
	if isForeign {
		m.Projects[u.Host] = project
	}
	return nil
}

// rulesFor returns the rules that find the images of one name, such as docker.io, in the source's registry. The
// first rule that matches applies.
//
// For a name of headquarters, these are simply the source's rules. For a foreign name, two steps are combined:
// headquarters keeps the repository REPO as PROJECT/REPO, and the source's rules may rename that again. For
// example, with docker.io=hub, the source's rule "hub/** as cache/**" becomes "** as cache/**".
func (m *Mirror) rulesFor(name string, source Source) (rules []rename.Rule) {
	project := m.Projects[name]
	if project == "" {
		return source.rules
	}

	for _, rule := range source.rules {
		firstPart, rest, hasSlash := strings.Cut(rule.Match, "/")
		prefix, keepsName := strings.CutSuffix(rule.As, "**")
		switch {
		case firstPart == project && hasSlash:
			// The rule is about this project. Foreign image names lack the project, so remove it from the
			// pattern.
			rules = append(rules, rename.Rule{Match: rest, As: rule.As})
			if rest == "**" {
				return rules // it matches everything, so no later rule applies
			}
		case rule.Match == "**" && keepsName:
			// The rule puts a prefix before all repositories, and so also before the project.
			return append(rules, rename.Rule{Match: "**", As: path.Join(prefix, project, "**")})
		case rule.Match == "**", hasSlash && strings.Contains(firstPart, "*"):
			// The rule may apply to the project, but can't be translated.
			m.warn("the files for %s ignore the rule of %s that stores %s as %s", name, source.Site, rule.Match, rule.As)
		}
	}

	// All other repositories have the same name as at headquarters.
	return append(rules, rename.Rule{Match: "**", As: project + "/**"})
}

// namePattern matches a line with a name in a file that lists all names: a prefix in registries.conf, or a key
// under "mirrors" in registries.yaml. Its second group is the name. The script for the nodes uses the same
// expression.
const namePattern = `^(prefix = |  )"([^"/]+)`

// warnOfDroppedNames warns of each name that the old content of a file has, and that the new file will lack.
func (m *Mirror) warnOfDroppedNames(file, oldContent string) {
	// The keys under "configs" in registries.yaml would match, too, but they are hosts of sources.
	mirrors, _, _ := strings.Cut(oldContent, "\nconfigs:")
	matches := regexp.MustCompile("(?m)"+namePattern).FindAllStringSubmatch(mirrors, -1)
	for _, match := range matches {
		if name := match[2]; !slices.Contains(m.Names, name) {
			m.warn(droppedMessage, file, name)
		}
	}
}

// droppedMessage is the format of that warning. Its arguments are the file and the name.
const droppedMessage = "%s no longer has %s, so nodes pull its images from that host again; to keep it, give all names in one command"
