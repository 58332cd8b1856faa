package mirror

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/text/advice"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// A node's own login is for the pulls that get no secret from a pod. Its secret is only on the node, so only the script
// can write the files that have it.

const (
	// SecretFile is where the script reads the secret of the node's account.
	SecretFile = "/etc/fanout-node/pull-secret"
	// loginPlaceholder stands in a file for ACCOUNT:SECRET in Base64.
	loginPlaceholder = "<login>"
	// authFile is read by Podman and CRI-O as root. Unlike the file of "podman login", it survives a reboot.
	authFile = "/root/.config/containers/auth.json"
)

// mappedProjects returns the sorted projects that stand for foreign registries.
func (m *Mirror) mappedProjects() []string {
	return slices.Compact(slices.Sorted(maps.Values(m.Projects)))
}

// checkLogin compares the nodes' account, if they have one, with what their first source requires.
func (m *Mirror) checkLogin(opts Options) error {
	site, mapped := m.Sources[0].Site, m.mappedProjects()
	if m.account == "" && len(mapped) == 0 {
		return nil
	}
	logins, err := opts.Logins(site, mapped)
	switch {
	case m.account != "" && err != nil:
		return fmt.Errorf("--pull-account needs an answer of %s: %w", site, err)
	case m.account != "":
		return m.checkAccount(site, logins)
	case err != nil:
		m.warn("%s can't be asked whether %s needs a login: %v", site, strings.Join(mapped, ", "), err)
	case len(logins.GetClosedProjects()) > 0:
		m.warn("%s requires a login for %s, and nodes pull these images without the secret of a pod, so new pods may not "+
			"start; add --pull-account, or open these projects", site, strings.Join(logins.GetClosedProjects(), ", "))
	}
	return nil
}

// checkAccount warns if the nodes' account allows less or more than the mapped projects.
func (m *Mirror) checkAccount(site string, logins *adminv1.NodeLogins) error {
	allowed := logins.GetAccountRepositories()
	if len(allowed) == 0 {
		return &advice.Problem{
			What: fmt.Sprintf("no pull account %q is valid at %s", m.account, site),
			Hint: "To list the accounts, run: fanoutctl pull-account list\nPut a name with a dollar sign in single quotes.",
		}
	}
	for _, project := range logins.GetClosedProjects() {
		if !pattern.Covers(allowed, []string{project + "/*/**"}) {
			m.warn("%s may not pull all of %s, which needs a login; add '%[2]s/**' with 'fanoutctl pull-account update'", m.account, project)
		}
	}
	var mapped []string
	for _, project := range m.mappedProjects() {
		mapped = append(mapped, project+"/**")
	}
	if !pattern.Covers(mapped, allowed) {
		m.warn("every pod on these nodes can use %s, and it may pull more than the mapped projects: %s", m.account,
			strings.Join(allowed, ", "))
	}
	return nil
}

// loginHeader returns the key of hosts.toml with which containerd sends the node's login, or "". Unlike a login in
// config.toml, it needs no restart, and no change of a file that belongs to somebody else.
func (m *Mirror) loginHeader() string {
	if m.account == "" {
		return ""
	}
	return fmt.Sprintf("header = {Authorization = %q, %s = \"1\"}\n", "Basic "+loginPlaceholder, probe.NodeLoginHeader)
}

// addAuthFile adds the node's login for Podman and CRI-O, if it has one.
func (m *Mirror) addAuthFile() {
	if m.account == "" {
		return
	}
	var entries []string
	for _, s := range m.Sources {
		entries = append(entries, fmt.Sprintf(`  %q: {"auth": %q}`, s.host, loginPlaceholder))
	}
	m.addFileWithHead(authFile, jsonHeadFormat, "\"auths\": {\n"+strings.Join(entries, ",\n")+"\n}}\n")
}
