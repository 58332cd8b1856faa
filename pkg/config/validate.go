package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/bmatcuk/doublestar/v4"
	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
)

// siteName matches the names that a site can have.
var siteName = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$`)

const (
	// maxPatterns is the maximum number of patterns in a list. The catalog has the same limit.
	maxPatterns = 4096
	// maxMembers is the maximum number of members in a group.
	maxMembers = 7
	// maxHoldDuration is the highest value of holds.duration.
	maxHoldDuration = 365 * 24 * time.Hour
	// maxDeleteLimit is the highest value of publish.deleteLimit.
	maxDeleteLimit = 1_000_000
)

// validator collects the errors in one configuration file, so that all of them can be reported at once. If the
// file has no errors, findFaults then uses the same validator to collect the faults: the settings that can't do
// what their author meant, but do not stop the agent.
type validator struct {
	fileName string
	doc      *yaml.Node // the parsed file, in which line numbers are looked up
	errs     []locatedError
}

// locatedError is the complete text of an error, and the line that it concerns.
type locatedError struct {
	line int // 0 if the key is not in the file
	text string
}

// sortedTexts returns the texts of all errors, sorted by their lines.
func (v *validator) sortedTexts() (out []string) {
	slices.SortStableFunc(v.errs, func(a, b locatedError) int {
		return cmp.Or(cmp.Compare(a.line, b.line), strings.Compare(a.text, b.text))
	})

	for _, p := range v.errs {
		out = append(out, p.text)
	}
	if v.isFull() {
		out = append(out, v.fileName+": more errors are not shown")
	}
	return out
}

// err returns all errors joined into one, or nil if there are none.
func (v *validator) err() error {
	var errs []error
	for _, text := range v.sortedTexts() {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// isFull reports whether the maximum number of errors is reached. Further errors are dropped.
func (v *validator) isFull() bool { return len(v.errs) == textfile.MaxErrors }

// fail adds an error about the key at a dotted path, such as registry.gc.grace.
func (v *validator) fail(path, format string, args ...any) {
	v.failAtLine(path, lineOf(v.doc, strings.Split(path, ".")), fmt.Sprintf(format, args...))
}

// failItem adds an error about entry i of the list at a dotted path.
func (v *validator) failItem(path string, i int, format string, args ...any) {
	if v.isFull() {
		return
	}

	line := lineOf(v.doc, strings.Split(path, "."))
	list := v.valueAt(path)
	if list != nil && list.Kind == yaml.SequenceNode && i < len(list.Content) {
		line = list.Content[i].Line
	}
	v.failAtLine(path, line, fmt.Sprintf(format, args...))
}

// failAtLine adds an error about the key at a dotted path. line is 0 if the key is not in the file. A very
// long path or text is cut off.
func (v *validator) failAtLine(path string, line int, text string) {
	if v.isFull() {
		return
	}

	where := v.fileName
	if line > 0 {
		where = fmt.Sprintf("%s:%d", v.fileName, line)
	}
	v.errs = append(v.errs, locatedError{line, fmt.Sprintf("%s: %.200s: %.2000s", where, path, text)})
}

// lineOf returns the line of the key at path. If the file does not have that key, it returns the line of the
// key's closest ancestor, such as registry for registry.gc.grace. It returns 0 if the file has no ancestor either.
func lineOf(doc *yaml.Node, path []string) int {
	line := 0
	n := unwrapDocument(doc)
	for _, name := range path {
		key, value := mappingEntry(n, name)
		if key == nil {
			break
		}
		line = key.Line
		n = value
	}
	return line
}

// hasKey reports whether the file has the key at path.
func hasKey(doc *yaml.Node, path ...string) bool {
	n := unwrapDocument(doc)
	for _, name := range path {
		key, value := mappingEntry(n, name)
		if key == nil {
			return false
		}
		n = value
	}
	return true
}

// mappingEntry returns the key with the given name in n, and its value. Both are nil if n is no mapping, or does not
// have that key.
func mappingEntry(n *yaml.Node, name string) (key, value *yaml.Node) {
	if n.Kind != yaml.MappingNode {
		return nil, nil
	}
	// The content of a mapping alternates between keys and values.
	for i := 0; i+1 < len(n.Content); i += 2 {
		if n.Content[i].Value == name {
			return n.Content[i], n.Content[i+1]
		}
	}
	return nil, nil
}

// validate checks the whole configuration, and adds its errors to v.
func (c *Config) validate(v *validator) {
	if !siteName.MatchString(c.Site) {
		v.fail("site", "%q is not a valid site name; use at most 63 lower-case letters, digits, '.', '_' and '-'", c.Site)
	}
	if !grouppath.Valid(c.Group) {
		v.fail("group", "%q is not a valid group path; write names joined by '/', such as hq/guangdong", c.Group)
	}
	if c.DataDir == "" {
		v.fail("dataDir", "is missing; set a directory that the agent can write to, such as /var/lib/fanoutd")
	}

	switch {
	case c.Mode != "" && c.Mode != ModeShadow:
		v.fail("mode", "%q is not a mode; write shadow, or remove it", c.Mode)
	case c.Mode == ModeShadow && c.Registry.Type == "embedded":
		v.fail("mode", "is shadow, which is for registries that something else fills, and the embedded registry is the agent's own; remove it")
	}

	c.validateAddresses(v)
	c.validateMembers(v)
	c.validateMaxFeatureLevel(v)
	c.validateParents(v)
	c.validateRegistry(v)
	c.validatePolicy(v)
	c.validateTLS(v)
	c.validateOIDC(v)
	c.validateTrust(v)
	c.validateNotify(v)
	c.validateChecks(v)
	c.validateLogins(v)
	c.validateVerifiers(v)
	c.validateWebhook(v)
	c.validatePageURL(v)

	for i, name := range c.HTTP.Hosts.List() {
		host := origin.Host(name)
		if host == "" || strings.ContainsAny(host, ":/*@ ") {
			v.failItem("http.hosts", i, "%q is not a host name; write one without a port, such as fanout.example.com", name)
		}
	}
}

// maxPageURLBytes limits http.pageURL, since a link takes its room from the text of a chat message.
const maxPageURLBytes = 200

// validatePageURL checks http.pageURL.
func (c *Config) validatePageURL(v *validator) {
	const key = "http.pageURL"
	address := c.HTTP.PageURL
	if address == "" {
		return
	}

	// A chat that looks for links in a text ends them at these characters.
	endsLink := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"<>\|`, r) }

	u, err := url.Parse(address)
	switch {
	case len(address) > maxPageURLBytes:
		v.fail(key, "has %d bytes; write an address of at most %d", len(address), maxPageURLBytes)
	case err == nil && u.User != nil:
		v.fail(key, "contains a user, which each chat would show; remove it")
	case err != nil || !isHTTPURL(u) || u.Hostname() == "":
		v.fail(key, "%q is not an http or https address; write the address of the web page, such as https://fanout.example.com", address)
	case strings.ContainsAny(address, "?#"):
		v.fail(key, "%q has a query or a fragment; remove everything from the first ? or #", address)
	case strings.ContainsFunc(address, endsLink):
		v.fail(key, "%q has a character at which chats end a link; write the address in ASCII, without spaces, quotes or angle brackets", address)
	case strings.Trim(u.Path, "/") != "":
		v.fail(key, "%q has a path, but the page works only at the root of a host; remove the path", address)
	}
}

// validateWebhook checks webhook.url.
func (c *Config) validateWebhook(v *validator) {
	const key = "webhook.url"
	if c.Webhook.URL == "" {
		return
	}

	u, err := url.Parse(c.Webhook.URL)
	isPlainURL := err == nil && isHTTPURL(u) && u.User == nil && u.RawQuery == ""
	switch {
	case !isPlainURL || !strings.HasSuffix(u.Path, "/hooks/harbor"):
		v.fail(key, "%q is not an address for Harbor's webhooks; write http://HOST:PORT/hooks/harbor", c.Webhook.URL)
	case c.Registry.Type != "harbor" || !c.Headquarters():
		v.fail(key, "is only for sites of headquarters with a Harbor; remove it")
	}
}

// validateMembers checks the members of the group, and this site's place among them.
func (c *Config) validateMembers(v *validator) {
	if len(c.Raft.Members) > 0 {
		addr, isListed := c.Raft.Members[c.Site]
		switch {
		case !isListed:
			v.fail("raft.members", "doesn't list this site, %q; list all members, including this one", c.Site)
		case addr != c.Raft.Advertise:
			v.fail("raft.members."+c.Site, "is %q, but raft.advertise is %q; use the same address for both",
				addr, c.Raft.Advertise)
		}
	}

	for _, a := range c.wildcardAdvertises() {
		if other := c.memberOnOtherMachine(); other != "" {
			v.fail(a.key, "is %q, which member %s on another machine can't connect to; write the HOST:PORT at which the other members can reach this agent",
				a.addr, other)
		}
	}

	canBeStandby := c.Headquarters() && c.Witness() && len(c.Raft.Members) > 1
	if c.Raft.Standby && !canBeStandby {
		v.fail("raft.standby", "is only for a site of headquarters with registry.type none, and with another member in raft.members")
	}
	if len(c.Raft.Members) > maxMembers {
		v.fail("raft.members", "has %d members; a group can have at most 7", len(c.Raft.Members))
	}
}

// validateMaxFeatureLevel checks raft.maxFeatureLevel. A level that this version does not know yet is allowed, so
// that the key can stay when the site goes back to this version.
func (c *Config) validateMaxFeatureLevel(v *validator) {
	limit := c.Raft.MaxFeatureLevel
	isInRange := limit >= feature.LowestLimit && limit <= math.MaxInt32
	if limit != 0 && !isInRange {
		v.fail("raft.maxFeatureLevel", "is %d; write the feature level of the version that you may go back to, which is %d or higher, or remove the key",
			limit, feature.LowestLimit)
	}
}

// validateParents checks that the configured parents agree with the path of the group. c.Headquarters is true if
// fabric.parents is empty, and a path has several parts only below headquarters.
func (c *Config) validateParents(v *validator) {
	hasParentPath := strings.Contains(c.Group, "/")
	if hasParentPath && c.Headquarters() {
		parentPath := c.Group[:strings.LastIndex(c.Group, "/")]
		v.fail("fabric.parents", "is missing; the group %q is below %q, so list the fabric addresses of that group's agents",
			c.Group, parentPath)
	}
	if !hasParentPath && !c.Headquarters() {
		v.fail("fabric.parents", "is set, but the group %q is headquarters, the top of the tree; remove it, or write the full group path, such as hq/guangdong",
			c.Group)
	}
	if c.Headquarters() && len(c.Fabric.FallbackParents) > 0 {
		v.fail("fabric.fallbackParents", "is set, but headquarters has no parent; remove it")
	}
}

// validateRegistryType checks registry.type, and that the registry has the kind of address that its type needs.
func (c *Config) validateRegistryType(v *validator) {
	registry := c.Registry
	switch registry.Type {
	case "harbor", "oci":
		u, err := url.Parse(registry.URL)
		switch {
		case err != nil || !isHTTPURL(u) || u.User != nil:
			v.fail("registry.url", "%q is not a valid registry address; write https://HOST[:PORT], and set the user with registry.username",
				registry.URL)
		case hasPathOrQuery(u):
			v.fail("registry.url", "%q has a path or query; write only the address that you use with docker login, such as %s://%s",
				u.Redacted(), u.Scheme, u.Host)
		}
		if registry.Listen != "" {
			v.fail("registry.listen", "is only for type embedded; remove it")
		}
	case "embedded":
		host, port, err := net.SplitHostPort(registry.Listen)
		if err == nil {
			err = checkBindable(host, port)
		}
		if err != nil {
			v.fail("registry.listen", "%q is not a valid address; write HOST:PORT, such as 127.0.0.1:5000", registry.Listen)
		}
		if registry.URL != "" {
			v.fail("registry.url", "is not for type embedded; remove it")
		}
	case "none":
		if registry.URL != "" || registry.Listen != "" {
			v.fail("registry.type", "is none, which means that this site has no registry; remove url and listen, or set another type")
		}
		if registry.Shared != "" {
			v.fail("registry.shared", "is only for sites with a registry, and this site is a witness; remove it")
		}
	default:
		v.fail("registry.type", "%q is not one of harbor, oci, embedded, none", registry.Type)
	}
}

// validateRegistry checks the keys below registry.
func (c *Config) validateRegistry(v *validator) {
	c.validateRegistryType(v)
	c.validateTokenService(v)
	c.validateRenames(v)
	c.validateProjects(v)
	c.validateGC(v)
	c.validateRegistryAccess(v)

	registry := c.Registry
	if (registry.Username == "") != (registry.PasswordFile == "") {
		v.fail("registry.username", "must be set together with registry.passwordFile; set both, or neither to use ~/.docker/config.json")
	}

	isRegistryAtHeadquarters := c.Headquarters() && registry.Type != "none"
	if registry.Repositories != "" && !isRegistryAtHeadquarters {
		v.fail("registry.repositories", "is only for registries at headquarters; remove it")
	}
	for _, repo := range registry.Repositories.List() {
		if !repositoryName.MatchString(repo) {
			v.fail("registry.repositories", "%q is not a valid repository name; write names such as team/app, without a host, tag or pattern", repo)
		}
	}
}

// hasPathOrQuery reports whether u has a path, a query or a fragment after the server's address.
func hasPathOrQuery(u *url.URL) bool {
	return strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != ""
}

// validateRegistryAccess checks registry.auth and registry.tls, which apply only to an embedded registry.
func (c *Config) validateRegistryAccess(v *validator) {
	r := c.Registry
	if r.Type != "embedded" {
		for _, key := range []string{"tls", "auth"} {
			if hasKey(v.doc, "registry", key) {
				v.fail("registry."+key, "is only for type embedded; remove it")
			}
		}
		return
	}

	if (r.TLS.Cert == "") != (r.TLS.Key == "") {
		v.fail("registry.tls", "requires both cert and key; set both, or neither")
	}
	if hasKey(v.doc, "registry", "auth") && !r.Auth.Enabled() {
		v.fail("registry.auth", "still lets everybody push; set htpasswd to a file of users, or anonymousPull: true to allow only pulls")
	}
}

// validateTokenService checks the address of the registry's token service.
func (c *Config) validateTokenService(v *validator) {
	const key = "registry.tokenService"
	r := c.Registry
	if r.TokenService == "" {
		return
	}
	if r.Type != "harbor" && r.Type != "oci" {
		v.fail(key, "is only for types harbor and oci; remove it")
		return
	}

	u, err := url.Parse(r.TokenService)
	isServerAddress := err == nil && isHTTPURL(u) && u.User == nil && !hasPathOrQuery(u)
	switch {
	case !isServerAddress:
		v.fail(key, "%q is not a valid server address; write https://HOST[:PORT]", r.TokenService)
	case u.Scheme == "http" && strings.HasPrefix(r.URL, "https:"):
		v.fail(key, "%q doesn't use TLS, but the registry does, so the agent won't send the password there; write https://HOST[:PORT]",
			r.TokenService)
	}
}

// repositoryName matches the repository names that the OCI distribution specification allows.
var repositoryName = regexp.MustCompile(`^[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*$`)

// validateGC checks registry.data and registry.gc, which configure the storage of an embedded registry.
func (c *Config) validateGC(v *validator) {
	r := c.Registry
	if r.Type != "embedded" {
		if r.Data != "" {
			v.fail("registry.data", "is only for type embedded; remove it")
		}
		if hasKey(v.doc, "registry", "gc") {
			v.fail("registry.gc", "is only for type embedded, because other registries collect their own garbage; remove it")
		}
		return
	}

	gc := r.GC
	switch {
	case gc.Interval < 0:
		v.fail("registry.gc.interval", "is %s; write a duration such as 24h, or 0s for never", gc.Interval)
	case gc.Grace < 0:
		v.fail("registry.gc.grace", "is %s; write a duration such as 24h", gc.Grace)
	case r.Shared != "" && gc.Grace < MinSharedGrace:
		v.fail("registry.gc.grace", "is %s; if registries share a directory, write at least %s, and the same value at each of them",
			gc.Grace, MinSharedGrace)
	}
}

// validatePolicy checks the keys that select which images the site publishes and receives, and how it treats
// them. It also checks http.pageFrom and the keys for deltas.
func (c *Config) validatePolicy(v *validator) {
	v.checkOneOf("http.pageFrom", cmp.Or(c.HTTP.PageFrom, "anywhere"), "anywhere", "loopback")
	v.checkOneOf("publish.existing", c.Publish.Existing, "ignore", "publish")
	v.checkOneOf("publish.deletes", c.Publish.Deletes, "ignore", "propagate")
	v.checkOneOf("drift.changed", c.Drift.Changed, "repair", "report", "accept")
	v.checkOneOf("drift.deleted", c.Drift.Deleted, "repair", "report", "accept")
	v.checkOneOf("holds.staged", c.Holds.Staged, "pullable", "private")
	v.checkOneOf("delta", cmp.Or(c.Delta, "auto"), "auto", "always", "never")

	if m := c.Limits.DeltaMemory; m != 0 && m < LeastDeltaMemory {
		v.fail("limits.deltaMemory", "is too small; write at least 128MiB, or turn deltas off with \"delta: never\"")
	}
	if d := c.Holds.Duration; d < time.Minute || d > maxHoldDuration {
		v.fail("holds.duration", "is %s; write a duration from 1m to 8760h, such as 168h", d)
	}

	c.validateRepositoryPatterns(v)
	c.validatePublishing(v)
	c.validateSubscription(v)

	if c.Sweep.Interval <= 0 {
		v.fail("sweep.interval", "is %s; write a duration such as 5m", c.Sweep.Interval)
	}
	if c.Scrub.Interval <= 0 {
		v.fail("scrub.interval", "is %s; write a duration such as 168h", c.Scrub.Interval)
	}
}

// checkOneOf checks that the key at path has one of the allowed values.
func (v *validator) checkOneOf(path, value string, allowed ...string) {
	if !slices.Contains(allowed, value) {
		v.fail(path, "%q is not one of %s", value, strings.Join(allowed, ", "))
	}
}

// validateRepositoryPatterns checks the lists of repository patterns below publish and subscribe.
func (c *Config) validateRepositoryPatterns(v *validator) {
	v.checkPatternSyntax("publish.repositories", c.Publish.Repositories)
	v.checkPatternSyntax("publish.exclude", c.Publish.Exclude)
	// This list gets the strict check at once. For the other lists, findFaults makes that check.
	for i, p := range c.Publish.Digests {
		if err := pattern.Repositories.Check(p); err != nil {
			v.failItem("publish.digests", i, "%v", err)
		}
	}
	v.checkPatternSyntax("subscribe.repositories", c.Subscribe.Repositories)
	v.checkPatternSyntax("subscribe.exclude", c.Subscribe.Exclude)
}

// checkPatternSyntax checks the number and the syntax of the patterns at path.
func (v *validator) checkPatternSyntax(path string, list []string) {
	if len(list) > maxPatterns {
		v.fail(path, "has %d patterns; write at most %d", len(list), maxPatterns)
		return
	}
	for _, p := range list {
		if p == "" || !doublestar.ValidatePattern(p) {
			v.fail(path, "%q is not a valid pattern; write a repository, with * for one part and ** for any number", p)
		} else if err := pattern.CheckSyntax(p); err != nil {
			v.fail(path, "%v", err)
		}
	}
}

// validatePublishing checks that only headquarters has the section publish, and checks its numbers.
func (c *Config) validatePublishing(v *validator) {
	if !c.Headquarters() && hasKey(v.doc, "publish") {
		v.fail("publish", "is only for headquarters; remove it")
	}
	if n := c.Publish.DeleteLimit; n < 0 || n > maxDeleteLimit {
		v.fail("publish.deleteLimit", "is %d; write a number of tags up to 1000000, or 0 for the default", n)
	}
	if c.Publish.Copies < 1 {
		v.fail("publish.copies", "is %d; write at least 1", c.Publish.Copies)
	}
}

// validateSubscription checks the keys below subscribe that limit the tags and the platforms.
func (c *Config) validateSubscription(v *validator) {
	if c.Headquarters() && c.Subscribe.Keep > 0 {
		v.fail("subscribe.keep", "is only for groups below headquarters, because headquarters keeps all published images; remove it")
	}
	c.validatePlatforms(v)
	c.validateTags(v)
	if c.Subscribe.Keep < 0 {
		v.fail("subscribe.keep", "is %d; write the number of tags to keep, or 0 for all", c.Subscribe.Keep)
	}
}

// validateTrust checks the keys below trust.
func (c *Config) validateTrust(v *validator) {
	t := c.Trust
	if !slices.Contains([]string{"verify", "signed"}, t.Records) {
		v.fail("trust.records", "%q is not one of verify, signed", t.Records)
	}

	needsRootKey := t.Records == "signed" || t.Key != ""
	if t.Root == "" && needsRootKey {
		v.fail("trust.root", "is missing; set the file of the public root key, which fanoutctl trust init creates")
	}
	if t.Key != "" && !c.Headquarters() {
		v.fail("trust.key", "is only for headquarters, which signs the records; remove it, and delete the file here")
	}
}

// validateTLS checks tls and http.tls, and the related keys below access and authority. Without tls, the agent
// may use only loopback addresses.
func (c *Config) validateTLS(v *validator) {
	t := c.TLS
	if t.Enabled() {
		required := map[string]string{
			"tls.cert":        t.Cert,
			"tls.key":         t.Key,
			"tls.ca":          t.CA,
			"tls.trustDomain": t.TrustDomain,
		}
		for key, value := range required {
			if value == "" {
				v.fail(key, "is missing; tls requires cert, key, ca and trustDomain")
			}
		}
	} else {
		c.validateLoopback(v)
	}

	if c.Access.Initial != "" && !c.Headquarters() {
		v.fail("access.initial", "has no effect below headquarters; remove it")
	}
	if c.Authority.Dir != "" && !c.Headquarters() {
		v.fail("authority", "is only for headquarters, which issues all certificates; remove it")
	}
	if c.Authority.Dir != "" && !t.Enabled() {
		v.fail("authority", "requires tls, with which the new sites recognise this agent; set tls, or remove it")
	}
	if c.Authority.Lifetime <= 0 {
		v.fail("authority.lifetime", "is %s; write a duration such as 168h", c.Authority.Lifetime)
	}

	if (c.HTTP.TLS.Cert == "") != (c.HTTP.TLS.Key == "") {
		v.fail("http.tls", "requires both cert and key; set both, or neither")
	}
}
