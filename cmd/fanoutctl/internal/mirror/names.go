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
func (m *Mirror) setNames(hq *adminv1.TreeGroup, values []string) error {
	isHeadquarters := func(value string) bool { return !strings.Contains(value, "=") }
	if !slices.ContainsFunc(values, isHeadquarters) {
		defaults, err := m.headquartersURLs(hq)
		if err != nil {
			return err
		}
		values = slices.Concat(defaults, values)
	}

	for _, value := range values {
		if err := m.addName(value); err != nil {
			return fmt.Errorf("--name: %w", err)
		}
	}
	return nil
}

// headquartersURLs returns all known addresses of the registries of headquarters.
func (m *Mirror) headquartersURLs(hq *adminv1.TreeGroup) ([]string, error) {
	var urls []string
	for _, member := range hq.GetMembers() {
		urls = append(urls, registryURLs(member)...)
	}
	if len(urls) == 0 {
		return nil, &advice.Error{
			What: "this agent knows no host name of headquarters' registry",
			Hint: "Name the registry that your manifests use, such as: --name hq.example.com:5000",
		}
	}
	return append(urls, m.externalURLs(hq)...), nil
}

// externalURLs returns the external_url of each Harbor of headquarters, if other machines can reach it. Behind
// a load balancer, Kubernetes manifests use these addresses, and not the addresses at which the agents reach
// their Harbors.
func (m *Mirror) externalURLs(hq *adminv1.TreeGroup) (urls []string) {
	anyIsKnown := false
	for _, member := range hq.GetMembers() {
		external := member.GetExternalUrl()
		if _, err := parseAddress(external); err != nil {
			continue // the member has reported none, or an unusable one
		}
		anyIsKnown = true
		if hosts.IsRemote(hosts.OfURL(external)) {
			urls = append(urls, external)
		}
	}

	isHarbor := func(member *adminv1.TreeMember) bool { return member.GetRegistryType() == "harbor" }
	if !anyIsKnown && slices.ContainsFunc(hq.GetMembers(), isHarbor) {
		m.warn("the external_url of headquarters' Harbor is not known, so the files may lack the name that your " +
			"manifests use; if they do, give it with --name")
	}
	return urls
}

// addName adds one name, which is given as HOST or HOST=PROJECT. It ignores a name that was already added with
// the same meaning.
func (m *Mirror) addName(value string) error {
	address, project, isForeign := strings.Cut(value, "=")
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
func (m *Mirror) rulesFor(name string, source Source) []rename.Rule {
	project, isForeign := m.Projects[name]
	if !isForeign {
		return source.rules
	}
	return m.foreignRules(name, project, source)
}

// foreignRules returns the rules for a foreign name. They combine two steps: headquarters keeps the repository
// REPO as PROJECT/REPO, and the source's rules may rename that again. The examples are for docker.io=hub.
func (m *Mirror) foreignRules(name, project string, source Source) (rules []rename.Rule) {
	for _, rule := range source.rules {
		// A rule for the project loses the project from its pattern, because foreign image names lack it:
		// "hub/library/** as base/**" becomes "library/** as base/**".
		if inProject, ok := strings.CutPrefix(rule.Match, project+"/"); ok {
			rules = append(rules, rename.Rule{Match: inProject, As: rule.As})
			if inProject == "**" {
				return rules // it matches everything, so no later rule applies
			}
			continue
		}

		// A rule that puts a prefix before all repositories also puts it before the project:
		// "** as cache/**" becomes "** as cache/hub/**".
		if prefix, ok := strings.CutSuffix(rule.As, "**"); ok && rule.Match == "**" {
			return append(rules, rename.Rule{Match: "**", As: path.Join(prefix, project, "**")})
		}

		// Any other rule with a wildcard in place of the project may apply, but can't be translated.
		if hasWildcardProject(rule.Match) {
			m.warn("the files for %s ignore the rule of %s that stores %s as %s", name, source.Site, rule.Match, rule.As)
		}
	}

	// All other repositories have the same name as at headquarters.
	return append(rules, rename.Rule{Match: "**", As: project + "/**"})
}

// hasWildcardProject reports whether a pattern has a wildcard where a repository's name has its project.
func hasWildcardProject(pattern string) bool {
	firstPart, _, hasSlash := strings.Cut(pattern, "/")
	return pattern == "**" || (hasSlash && strings.Contains(firstPart, "*"))
}

// namePattern finds the names in a generated file. Its second group is the name. The script for the nodes uses
// the same expression. It matches these lines:
//
//	prefix = "docker.io"    (in registries.conf)
//	  "docker.io":          (under "mirrors" in registries.yaml)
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
