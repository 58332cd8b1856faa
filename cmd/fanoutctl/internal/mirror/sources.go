package mirror

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Options are the parameters of New.
type Options struct {
	// Site is the name of the site, or the path of the group, from which the nodes pull.
	Site string
	// Runtime is one of Runtimes.
	Runtime string
	// Names are the values of --name. A value HOST replaces the default names of headquarters' registries, and
	// a value HOST=PROJECT adds a foreign registry.
	Names []string
	// Address replaces the address of the site's registry, if it is not empty.
	Address string
	// Parent lets the nodes also pull from the registries of the parent group, after those of their own group.
	Parent bool

	// Authority returns the CA certificates of a site's registry, in DER. For the site "", it returns the CA
	// certificates of the fabric.
	Authority func(site string) ([][]byte, error)

	// PullAccount is the account with which the nodes themselves log in. It may be empty.
	PullAccount string
	// Logins asks a site which repositories PullAccount may pull, and which of the given projects require a
	// login.
	Logins func(site string, projects []string) (*adminv1.NodeLogins, error)
}

// New returns the files for the nodes that pull from opts.Site. tree has all groups that the agent knows.
//
// It first collects the sources, which are the registries from which the nodes pull. Then it determines the
// names, which are registry hosts such as hq.example.com or docker.io. Last, it generates the runtime's files,
// which send the pulls for each name to the sources.
func New(tree []*adminv1.TreeGroup, opts Options) (*Mirror, error) {
	m := &Mirror{
		SchemaVersion: view.SchemaVersion,
		Runtime:       opts.Runtime,
		Projects:      map[string]string{},
		account:       opts.PullAccount,
	}

	groups := map[string]*adminv1.TreeGroup{}
	for _, g := range tree {
		groups[g.GetGroup()] = g
	}
	siteGroup := groupOfSite(tree, opts.Site)
	if siteGroup == nil {
		siteGroup = groups[opts.Site] // opts.Site may also name a group
	}
	if siteGroup == nil {
		return nil, &advice.Error{
			What: fmt.Sprintf("this agent knows no site or group %q", opts.Site),
			Hint: "To list them, run: fanoutctl tree",
		}
	}

	// The sources are the registries of the site's group, and then those of the parent group.
	if err := m.addGroup(siteGroup, opts); err != nil {
		return nil, err
	}
	if opts.Parent {
		if err := m.addParentOf(siteGroup.GetGroup(), groups, opts); err != nil {
			return nil, err
		}
	}

	headquarters := groups[grouppath.Headquarters(siteGroup.GetGroup())]
	if err := m.setNames(headquarters, opts.Names); err != nil {
		return nil, err
	}
	if err := m.checkLogin(opts); err != nil {
		return nil, err
	}

	addRuntimeFiles := runtimes[opts.Runtime]
	addRuntimeFiles(m)
	m.addCommonSteps()
	return m, m.addSetup(siteGroup.GetGroup())
}

// addParentOf adds the registries of a group's parent as sources, and warns of the consequences. groups has all
// known groups by their paths.
func (m *Mirror) addParentOf(group string, groups map[string]*adminv1.TreeGroup, opts Options) error {
	parent := grouppath.Parent(group)
	if groups[parent] == nil {
		return &advice.Error{
			What: "this agent knows no group above " + group,
			Hint: "Leave out --parent, or ask an agent of a group above.",
		}
	}

	// opts.Site and opts.Address apply only to the nodes' own group.
	if err := m.addGroup(groups[parent], Options{Authority: opts.Authority}); err != nil {
		return err
	}
	m.warn("nodes get from %s what %s lacks. That bypasses the wave, the freezes and the subscription of %[2]s, and "+
		"each node pulls whole layers over its link, outside its budget", parent, group)
	return nil
}

// groupOfSite returns the last group in tree that has the site as a member, or nil if there is none.
func groupOfSite(tree []*adminv1.TreeGroup, site string) *adminv1.TreeGroup {
	for _, g := range slices.Backward(tree) {
		if slices.ContainsFunc(g.GetMembers(), isSite(site)) {
			return g
		}
	}
	return nil
}

// isSite returns a function that reports whether a member is the site with the given name.
func isSite(name string) func(*adminv1.TreeMember) bool {
	return func(member *adminv1.TreeMember) bool { return member.GetSite() == name }
}

// addCommonSteps appends the steps that do not depend on the runtime.
func (m *Mirror) addCommonSteps() {
	if slices.ContainsFunc(m.Sources, func(s Source) bool { return !s.embedded }) {
		m.Steps = append(m.Steps, "Private projects need a login at the site's registry: see docs/install/pull-accounts.md.")
	}
	if len(m.Projects) > 0 {
		m.Steps = append(m.Steps, "The node now gets all images of "+strings.Join(slices.Sorted(maps.Keys(m.Projects)), ", ")+
			" only from its site.\nCopy the images of Kubernetes, such as the pause image, to headquarters, or new pods may not start.")
	}
	m.Steps = append(m.Steps, "To see whether a node pulls from its site, run there: fanoutctl node check")
}

// addGroup adds the registries of a group as sources. The registry of opts.Site comes first, and opts.Address
// replaces the address of the first registry. It returns an error if the group has no registry with a known
// address.
func (m *Mirror) addGroup(group *adminv1.TreeGroup, opts Options) error {
	hasNoRegistry := func(member *adminv1.TreeMember) bool { return member.GetRegistryType() == "none" }
	members := slices.DeleteFunc(slices.Clone(group.GetMembers()), hasNoRegistry)
	if i := slices.IndexFunc(members, isSite(opts.Site)); i > 0 {
		members[0], members[i] = members[i], members[0]
	}

	found := false
	for i, member := range members {
		urls := registryURLs(member)
		if opts.Address != "" && i == 0 {
			urls = []string{opts.Address}
		}
		if len(urls) == 0 {
			m.warn("%s is left out, because no address is known at which nodes reach its registry", member.GetSite())
			continue
		}

		if err := m.addSite(group.GetGroup(), member, urls[0], opts); err != nil {
			return fmt.Errorf("the registry of %s: %w", member.GetSite(), err)
		}
		found = true
	}

	if !found {
		return &advice.Error{
			What: group.GetGroup() + " has no registry that other machines are known to reach",
			Hint: "An embedded registry needs a host name: see --registry-host in docs/install/embedded.md.\n" +
				"If the nodes can reach it already, name it with --address.",
		}
	}
	return nil
}

// addSite adds the registry of a member of group as a source, with the given address.
func (m *Mirror) addSite(group string, member *adminv1.TreeMember, address string, opts Options) error {
	parsed, err := parseAddress(address)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(m.Sources, func(s Source) bool { return s.host == parsed.Host }) {
		return nil // several members can share one registry
	}

	source := Source{
		Site:     member.GetSite(),
		URL:      parsed.Scheme + "://" + parsed.Host,
		group:    group,
		host:     parsed.Host,
		embedded: member.GetRegistryType() == "embedded",
	}
	for _, r := range member.GetRegistryNames() {
		source.rules = append(source.rules, rename.Rule{Match: r.GetMatch(), As: r.GetAs()})
	}

	if !hosts.IsRemote(parsed.Hostname()) {
		m.warn("only a node on the machine of %s reaches %s; for other nodes, use --address", source.Site, source.URL)
	}
	// Without a recent report, the site's rename rules are unknown, so the files are only a guess.
	hasReportedLately := member.GetRegistry() != ""
	if !hasReportedLately {
		m.unansweredSite = source.Site // keeps the guess from replacing existing files
		m.warn("%s has not reported lately, so the files ignore its registry.names, if it has any", source.Site)
	}

	if parsed.Scheme == "https" {
		certs, err := m.fetchCAs(source, opts)
		if err != nil {
			return err
		}
		m.warnIfCAAllowsNoSuccessor(source, certs)
		source.caPEM = encodePEM(certs)
	}
	m.Sources = append(m.Sources, source)
	return nil
}

// fetchCAs returns the CA certificates of a source's registry in DER. If the site can't be asked, it adds a
// warning and assumes the defaults: the fabric's CA for an embedded registry, and no special CA for any other.
func (m *Mirror) fetchCAs(source Source, opts Options) ([][]byte, error) {
	certs, err := opts.Authority(source.Site)
	if err == nil {
		return certs, nil
	}

	m.unansweredSite = source.Site
	m.warn("%s can't be asked for its certificate authority. If it sets registry.caFile or registry.tls, run the "+
		"command again later: %v", source.Site, err)
	if !source.embedded {
		return nil, nil
	}
	const fabricCA = "" // in place of a site's name
	return opts.Authority(fabricCA)
}

// warnIfCAAllowsNoSuccessor warns if the only CA of an embedded registry has the path length 0. Such a CA can't
// sign its successor, so the nodes would not trust the registry after a rotation.
func (m *Mirror) warnIfCAAllowsNoSuccessor(source Source, certs [][]byte) {
	if !source.embedded || len(certs) != 1 {
		return
	}
	if cert, err := x509.ParseCertificate(certs[0]); err == nil && cert.MaxPathLenZero {
		m.warn("after 'fanoutctl ca rotate', nodes refuse %s until they get these files again, because its authority "+
			"allows no successor; see docs/upgrade.md", source.Site)
	}
}

// encodePEM converts certificates from DER to one text in PEM.
func encodePEM(certs [][]byte) (text string) {
	for _, der := range certs {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	return text
}

// registryURLs returns the addresses of a member's registry. If other machines can reach some of them, it
// returns only those.
func registryURLs(member *adminv1.TreeMember) []string {
	urls := member.GetRegistryUrls()
	if len(urls) == 0 && member.GetRegistryType() != "embedded" {
		// An older agent reports a single address instead of a list. Fields turns that address into a list,
		// which is empty if there is no address.
		urls = strings.Fields(member.GetRegistry())
	}

	isLocal := func(u string) bool { return !hosts.IsRemote(hosts.OfURL(u)) }
	remote := slices.DeleteFunc(slices.Clone(urls), isLocal)
	if len(remote) > 0 {
		return remote
	}
	return urls
}

// parseAddress parses the address of a registry, which has the form [SCHEME://]HOST[:PORT]. The default scheme
// is https. The host of the result is safe to use in a file's path, and in the file formats of all runtimes.
func parseAddress(address string) (*url.URL, error) {
	normalized := strings.ToLower(strings.TrimSuffix(address, "/"))
	scheme, host, found := strings.Cut(normalized, "://")
	if !found {
		scheme = "https"
		host = normalized
	}

	u, ok := parseSchemeAndHost(scheme, host)
	if !ok {
		return nil, fmt.Errorf("%.300q is not the address of a registry; write a host and perhaps a port, such as "+
			"registry.example.com:5000", address)
	}
	return u, nil
}

// parseSchemeAndHost returns the URL with the given scheme and HOST[:PORT], and whether both are valid.
func parseSchemeAndHost(scheme, host string) (_ *url.URL, ok bool) {
	if scheme != "https" && scheme != "http" {
		return nil, false
	}
	u, err := url.Parse(scheme + "://" + host)
	if err != nil {
		return nil, false
	}
	if u.Host != host {
		return nil, false // there is also a path, a user or something similar
	}
	if strings.HasSuffix(host, ":") {
		return nil, false // the port is empty
	}
	return u, hosts.Valid(u.Hostname())
}
