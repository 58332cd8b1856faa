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

// This file handles a node's own login, which the runtime uses for pulls that get no secret from a pod. The
// secret of that login is stored only on the node. So only the script, which runs there, can write the files
// that contain it.

const (
	// SecretFile is the file on the node from which the script reads the secret of the node's pull account.
	SecretFile = "/etc/fanout-node/pull-secret"
	// loginPlaceholder marks the place in a file where the script inserts ACCOUNT:SECRET, encoded in Base64.
	loginPlaceholder = "<login>"
	// authFile has the logins that Podman and CRI-O use when they run as root. Unlike the file that "podman
	// login" writes, it survives a reboot.
	authFile = "/root/.config/containers/auth.json"
)

// mappedProjects returns the projects in which headquarters keeps the images of foreign registries such as
// docker.io. They are sorted, and without duplicates.
func (m *Mirror) mappedProjects() []string {
	return slices.Compact(slices.Sorted(maps.Values(m.Projects)))
}

// checkLogin asks the first site from which the nodes pull which logins they need. If the nodes have a pull
// account, checkLogin checks that account. Without an account it only warns.
func (m *Mirror) checkLogin(opts Options) error {
	site := m.Sources[0].Site
	if m.account == "" {
		m.warnIfLoginIsNeeded(site, opts)
		return nil
	}

	logins, err := opts.Logins(site, m.mappedProjects())
	if err != nil {
		return fmt.Errorf("--pull-account needs an answer of %s: %w", site, err)
	}
	return m.checkAccount(site, logins)
}

// warnIfLoginIsNeeded warns if one of mappedProjects is "closed" at the site, that is, requires a login.
func (m *Mirror) warnIfLoginIsNeeded(site string, opts Options) {
	mapped := m.mappedProjects()
	if len(mapped) == 0 {
		return
	}

	logins, err := opts.Logins(site, mapped)
	if err != nil {
		m.warn("%s can't be asked whether %s needs a login: %v", site, strings.Join(mapped, ", "), err)
		return
	}
	if closed := logins.GetClosedProjects(); len(closed) > 0 {
		m.warn("%s requires a login for %s, and nodes pull these images without the secret of a pod, so new pods may not "+
			"start; add --pull-account, or open these projects", site, strings.Join(closed, ", "))
	}
}

// checkAccount returns an error if the nodes' pull account is not valid at the site. It warns if the account
// may pull too little or too much.
func (m *Mirror) checkAccount(site string, logins *adminv1.NodeLogins) error {
	allowed := logins.GetAccountRepositories()
	if len(allowed) == 0 { // the site lists no repositories for an account that is not valid there
		return &advice.Error{
			What: fmt.Sprintf("no pull account %q is valid at %s", m.account, site),
			Hint: "To list the accounts, run: fanoutctl pull-account list\nPut a name with a dollar sign in single quotes.",
		}
	}

	// The account must cover each mapped project that requires a login.
	for _, project := range logins.GetClosedProjects() {
		// "**" also matches nothing, so the "*" excludes the bare name of the project, which is no repository in it.
		wholeProject := []string{project + "/*/**"}
		if !pattern.Covers(allowed, wholeProject) {
			m.warn("%s may not pull all of %s, which needs a login; add '%[2]s/**' with 'fanoutctl pull-account update'",
				m.account, project)
		}
	}

	// The account should cover only the mapped projects, since every pod on the nodes can use it.
	var mappedPatterns []string
	for _, project := range m.mappedProjects() {
		mappedPatterns = append(mappedPatterns, project+"/**")
	}
	if !pattern.Covers(mappedPatterns, allowed) {
		m.warn("every pod on these nodes can use %s, and it may pull more than the mapped projects: %s", m.account,
			strings.Join(allowed, ", "))
	}
	return nil
}

// loginHeader returns the line of hosts.toml that makes containerd send the node's login as an HTTP header. It
// returns "" if the node has no login. Unlike a login in config.toml, the header needs no restart of
// containerd, and no change to a file that somebody else maintains.
//
// The second header marks the login as the node's. If that login may not pull an image, an embedded registry
// then answers with 401 in place of 403, because only 401 makes containerd try the secret of the pod.
func (m *Mirror) loginHeader() string {
	if m.account == "" {
		return ""
	}
	return fmt.Sprintf("header = {Authorization = %q, %s = \"1\"}\n", "Basic "+loginPlaceholder, probe.NodeLoginHeader)
}

// addAuthFile adds the file with the node's login for Podman and CRI-O, if the node has a login.
func (m *Mirror) addAuthFile() {
	if m.account == "" {
		return
	}

	var entries []string
	for _, s := range m.Sources {
		entries = append(entries, fmt.Sprintf(`  %q: {"auth": %q}`, s.host, loginPlaceholder))
	}
	// The head of the file opens the outer JSON object, so the body closes one more brace than it opens.
	m.addFileWithHead(authFile, jsonHeadFormat, "\"auths\": {\n"+strings.Join(entries, ",\n")+"\n}}\n")
}
