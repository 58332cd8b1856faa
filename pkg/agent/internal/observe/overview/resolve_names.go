package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// refUse describes what a request does with the refs that it names. It decides how freely a name may be
// interpreted.
type refUse int

const (
	// useRead means that the request only reads refs.
	useRead refUse = iota
	// useChange means that the request changes refs that are in the catalog.
	useChange
	// usePromote means that the request promotes refs that are in the catalog. They may come with a digest.
	usePromote
	// usePublish means that the request publishes refs, which may not be in the catalog yet.
	usePublish
)

// nameResolver converts names that a person has typed or pasted to the names of groups, sites and refs in the
// catalog. For example, "harbor.example.com/shop/web:1.4" becomes "shop/web:1.4", and "gd" becomes "hq/gd".
//
// A name that exists exactly as it is written is never interpreted in another way. Most names that match
// nothing are left unchanged, so that the handler of the request can explain what is wrong.
type nameResolver struct {
	overview *Overview
	snap     *catalog.Snapshot
	// view returns the reports of the groups and sites. It is a function because most requests do not need
	// them.
	view func() tree.HealthView
	use  refUse

	// promoteAs is the tag that a promotion moves. It is empty if the request names no such tag.
	promoteAs string
	// isPushed reports whether a registry of headquarters has an unpublished push of a ref. It may be nil.
	isPushed func(catalog.Ref) bool
}

// newNameResolver returns a resolver that uses the current catalog.
func (o *Overview) newNameResolver(use refUse) nameResolver {
	return nameResolver{
		overview: o,
		snap:     o.Node.Catalog(),
		use:      use,
		view:     sync.OnceValue(func() tree.HealthView { return o.Node.Health() }),
	}
}

// ResolveNames replaces the names in a request with the names that the catalog uses. It modifies req. It is the
// only place that does this, for all commands and for the web page. A person may write:
//
//   - a ref with the host of a registry, or with a digest
//   - the name that a repository has in a site's registry
//   - the address of a page of Harbor
//   - the last part of a group's path, or the group's display name
func (o *Overview) ResolveNames(req any) error {
	return o.ResolveNamesWithPushes(req, nil /* isPushed */)
}

// ResolveNamesWithPushes is like ResolveNames, for a request that may name a push which is not published yet.
// isPushed reports whether a registry of headquarters has such a push of a ref.
func (o *Overview) ResolveNamesWithPushes(req any, isPushed func(catalog.Ref) bool) error {
	message, ok := req.(proto.Message)
	if !ok {
		return nil
	}

	resolver := o.newNameResolver(useChange)
	switch r := req.(type) {
	case *adminv1.WhereRequest, *adminv1.WhyRequest, *adminv1.ImagesRequest, *adminv1.DescribeRequest,
		*adminv1.EventsRequest, *adminv1.CallsRequest:
		resolver.use = useRead
	case *adminv1.StartRolloutRequest:
		resolver.use = usePromote
		resolver.promoteAs = r.GetAs()
		resolver.isPushed = isPushed
		r.To = resolver.resolveTargetRepository(r)
	case *adminv1.PublishRequest, *adminv1.AdmitRequest:
		resolver.use = usePublish
		resolver.isPushed = isPushed
	}

	// These fields have the same meaning in every request that has them.
	commonFields := []struct {
		name    protoreflect.Name
		resolve func(string) (string, error)
	}{
		{"group", resolver.resolveGroup},
		{"ref", resolver.resolveRef},
		{"exact_ref", resolver.resolveRef},
		{"refs", resolver.resolveRef},
		{"repository", resolver.resolveRef},
	}
	for _, field := range commonFields {
		if err := resolveField(message.ProtoReflect(), field.name, field.resolve); err != nil {
			return err
		}
	}

	return resolver.resolveSpecificFields(req)
}

// resolveSpecificFields applies the rules that concern only one type of request.
func (n nameResolver) resolveSpecificFields(req any) error {
	var err error
	switch r := req.(type) {
	case *adminv1.PublishRequest:
		// REPOSITORY:TAG@DIGEST asks for a pin only if the request says how long to pin (PinFor). Otherwise the
		// name moves to ExactRef, because an older agent would pin the digest if it found the name in Ref.
		if p := pasted.Parse(r.GetRef()); p.Tag != "" && registry.ValidDigest(p.Digest) {
			if r.GetPinFor() != nil {
				r.Ref = catalog.PinRef(p.FullRepository(), p.Digest).String()
			} else {
				r.ExactRef = r.GetRef()
				r.Ref = ""
			}
		}
	case *adminv1.DescribeRequest:
		r.Name, err = n.resolveAnyKind(r.GetName())
	case *adminv1.EventsRequest:
		if r.GetOf() != "" {
			r.Of, err = n.resolveAnyKind(r.GetOf())
		}
	case *adminv1.WhereRequest:
		r.Ref = n.withDefaultTag(r.GetRef())
	case *adminv1.WhyRequest:
		r.Ref = n.withUndeliveredTag(r.GetRef(), r.GetSite())
		err = n.resolveWhySite(r)
	case *adminv1.ExamineRequest:
		err = n.resolveExamineSite(r)
	}
	return err
}

// ChangesByDigest reports whether a digest decides which tag a request changes. ResolveNames then needs the
// current catalog: a member that has not received a pin yet would resolve its digest to an ordinary tag, and
// delete that tag.
func ChangesByDigest(req any) bool {
	hasDigest := func(text string) bool { return pasted.Parse(text).Digest != "" }
	hasOnlyDigest := func(text string) bool { return hasDigest(text) && pasted.Parse(text).Tag == "" }

	switch r := req.(type) {
	case *adminv1.UnpublishRequest:
		return hasDigest(r.GetRef())
	case *adminv1.PurgeRequest:
		return hasDigest(r.GetRef())
	case *adminv1.UndoRequest:
		return hasDigest(r.GetRef())
	case *adminv1.StartRolloutRequest:
		// A digest that comes with a tag does not count, because the leader checks it.
		return slices.ContainsFunc(r.GetRefs(), hasOnlyDigest)
	}
	return false
}

// resolveField replaces the value of a string field, or each value of a repeated string field, with the result
// of resolve. It does nothing if the message has no such field, or if the field is not set.
func resolveField(message protoreflect.Message, name protoreflect.Name, resolve func(string) (string, error)) error {
	f := message.Descriptor().Fields().ByName(name)
	if f == nil || f.Kind() != protoreflect.StringKind || !message.Has(f) {
		return nil
	}

	if !f.IsList() {
		text, err := resolve(message.Get(f).String())
		if err == nil {
			message.Set(f, protoreflect.ValueOfString(text))
		}
		return err
	}

	list := message.Mutable(f).List()
	for i := range list.Len() {
		text, err := resolve(list.Get(i).String())
		if err != nil {
			return err
		}
		list.Set(i, protoreflect.ValueOfString(text))
	}
	return nil
}

// maxListedNames limits the number of names that an error message lists.
const maxListedNames = 5

// ambiguousNameError returns the error for a text that may mean each of the names in found.
func ambiguousNameError(text string, found []string) error {
	more := ""
	if n := len(found) - maxListedNames; n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	return status.Errorf(codes.InvalidArgument, "%q may be %s%s; write one of these names", text,
		strings.Join(found[:min(len(found), maxListedNames)], " or "), more)
}

// resolveGroup returns the full path of the group that text names: see groupsNamed. It returns text unchanged
// if no group matches.
func (n nameResolver) resolveGroup(text string) (string, error) {
	found := n.overview.groupsNamed(n.view(), text)
	switch len(found) {
	case 0:
		return text, nil
	case 1:
		return found[0], nil
	default:
		return "", ambiguousNameError(text, found)
	}
}

// FindPlace returns the group that text names or, if it names a site, the site and its group. Both results are
// empty if it names neither. If text matches a site and also that site's group, the group is returned, since
// the only site of a group often has the group's name.
func (o *Overview) FindPlace(text string) (group, site string, err error) {
	view := o.Node.Health()
	groups := o.groupsNamed(view, text)
	if len(groups) == 0 {
		groups = o.groupsNamed(view, strings.TrimPrefix(text, "group/"))
	}

	report := FindSite(view, strings.TrimPrefix(text, "site/"))
	switch {
	case report != nil && slices.Contains(groups, report.GetGroup()):
		return report.GetGroup(), "", nil
	case report != nil:
		return report.GetGroup(), report.GetSite(), nil
	case len(groups) == 1:
		return groups[0], "", nil
	case len(groups) > 1:
		return "", "", ambiguousNameError(text, groups)
	}
	return "", "", nil
}

// resolveRef returns the name that a ref or a repository has in the catalog.
func (n nameResolver) resolveRef(text string) (string, error) {
	p := pasted.Parse(text)
	repository, err := n.resolveRepository(p)
	if err != nil {
		return "", err
	}

	tag := p.Tag
	digest := p.Digest

	// To publish REPOSITORY@DIGEST means to pin that image.
	isPinName := repository != "" && tag == "" && registry.ValidDigest(digest)
	if n.use == usePublish && isPinName {
		return catalog.PinRef(repository, digest).String(), nil
	}

	// In all other requests, a digest selects an existing tag. Only a promotion keeps the digest in the name.
	if n.use != usePublish && registry.ValidDigest(digest) {
		if repository, tag, err = n.resolveDigest(repository, tag, digest); err != nil {
			return "", err
		}
		if n.use != usePromote {
			digest = ""
		}
	}

	return pasted.Join(repository, tag, digest), nil
}

// isInCatalog reports whether the catalog has a record of a repository.
func (n nameResolver) isInCatalog(repository string) bool {
	for range n.snap.Repository(repository) {
		return true
	}
	return false
}

// resolveRepository returns the name that a repository has in the catalog. If nothing matches, it returns the
// name as it was written, except for the address of a Harbor page, which is then an error.
func (n nameResolver) resolveRepository(parsed pasted.Name) (string, error) {
	name := parsed.FullRepository()
	if name == "" {
		return name, nil
	}
	if !parsed.IsHarborPage && n.isInCatalog(name) {
		return name, nil
	}

	// In a name such as docker.io/library/nginx, the first part may be a host, or belong to the repository's
	// name. FullRepository includes that part, and Repository does not.
	if parsed.HostIsAmbiguous && n.beginsWithHost(parsed) {
		name = parsed.Repository
	}

	if parsed.IsHarborPage {
		return n.resolveHarborPage(name)
	}
	return n.resolveNameAtSite(name, parsed)
}

// resolveHarborPage returns the repository that the address of a Harbor page names. The address lacks the name of the
// project, so only the end of the repository's name can be compared.
func (n nameResolver) resolveHarborPage(name string) (string, error) {
	var found []string
	for repository := range n.snap.Repositories("**") {
		if repository == name || strings.HasSuffix(repository, "/"+name) {
			found = append(found, repository)
		}
	}

	switch len(found) {
	case 0:
		return "", status.Errorf(codes.NotFound, "no repository of the catalog is named %s, in any project; "+
			"'fanoutctl images' lists them", name)
	case 1:
		return found[0], nil
	}
	return "", ambiguousNameError(name, found)
}

// resolveNameAtSite returns the repository that a site's registry stores under name, or under parsed.Repository. It
// returns name if the catalog has it, if the request publishes, or if nothing matches.
func (n nameResolver) resolveNameAtSite(name string, parsed pasted.Name) (string, error) {
	rules := n.namingRules()
	if n.isInCatalog(name) || n.use == usePublish || len(rules) == 0 {
		return name, nil
	}

	var found []string
	for repository := range n.snap.Repositories("**") {
		for _, r := range rules {
			if nameAtSite := r.Name(repository); nameAtSite == name || nameAtSite == parsed.Repository {
				found = append(found, repository)
				break
			}
		}
	}

	if len(found) == 0 {
		return name, nil
	}
	if len(found) > 1 {
		return "", ambiguousNameError(name, found)
	}
	// A request that changes something must use the catalog's name, and not the name in a site's registry.
	if n.use != useRead {
		return "", status.Errorf(codes.NotFound, "%s is not in the catalog; a site's registry has %s under this name: "+
			"write %[2]s", name, found[0])
	}
	return found[0], nil
}

// beginsWithHost reports whether the first part of a name is the host of a registry. For example,
// docker.io/library/nginx may mean the repository library/nginx, or a repository whose name begins with
// docker.io. The caller has found that the catalog does not have the whole name. The first part is a host in
// each of these cases:
//
//   - It is the host of a site's registry.
//   - The catalog has the rest of the name, and the request does not publish.
//   - The whole name is not that of a new repository either.
//
// The first case alone would miss the name of a load balancer, which people often use, and which appears in no
// site's report.
func (n nameResolver) beginsWithHost(p pasted.Name) bool {
	if n.isRegistryHost(p.Host) {
		return true
	}
	if n.use != usePublish && n.isInCatalog(p.Repository) {
		return true
	}
	return n.cannotBeNewRepository(p)
}

// cannotBeNewRepository reports whether a name is known not to be a new repository that begins with a part such as
// docker.io. Only the registries can tell such a part from a host: it belongs to the name if a registry has a push
// under the whole name.
func (n nameResolver) cannotBeNewRepository(p pasted.Name) bool {
	ref := catalog.Ref{Repository: p.FullRepository(), Tag: cmp.Or(p.Tag, "latest")}
	if p.Tag == "" && registry.ValidDigest(p.Digest) {
		ref = catalog.PinRef(p.FullRepository(), p.Digest)
	}
	if n.isPushed == nil || !registry.ValidRepository(ref.Repository) {
		return false // the registries can't be asked about it
	}
	if n.isNamespace(p.Host) || n.isPushed(ref) {
		return false
	}
	// Look at the catalog again, because the push may have been published while the registries were asked.
	return !n.isNamespace(p.Host)
}

// isNamespace reports whether part is the first part of the name of a repository in the catalog. It reads the
// current catalog, which may be newer than n.snap.
func (n nameResolver) isNamespace(part string) bool {
	for range n.overview.Node.Catalog().Repositories(part + "/*/**") {
		return true
	}
	return false
}

// resolveTargetRepository returns the repository into which a request promotes, without a leading host. The first
// part of r.To counts as a host if it belongs to a site's registry, or if one of r.Refs has the same host.
func (n nameResolver) resolveTargetRepository(r *adminv1.StartRolloutRequest) string {
	to := pasted.Parse(r.GetTo())
	if !to.HostIsAmbiguous || n.isInCatalog(to.FullRepository()) {
		return r.GetTo()
	}

	sharesHost := func(text string) bool {
		p := pasted.Parse(text)
		return p.Host == to.Host && !n.isInCatalog(p.FullRepository()) && n.beginsWithHost(p)
	}
	if n.isRegistryHost(to.Host) || slices.ContainsFunc(r.GetRefs(), sharesHost) {
		return to.Repository
	}
	return r.GetTo()
}

// RepositoryFinder returns a function that maps the name under which a cluster pulls an image to a repository
// of the catalog. The function returns "" if no repository matches, or if several do.
func (o *Overview) RepositoryFinder() func(pasted.Name) string {
	n := o.newNameResolver(useRead)
	return func(name pasted.Name) string {
		repository, err := n.resolveRepository(name)
		if err != nil || !n.isInCatalog(repository) {
			return ""
		}
		return repository
	}
}

// isRegistryHost reports whether host is the host name of a site's registry.
func (n nameResolver) isRegistryHost(host string) bool {
	return slices.ContainsFunc(n.view().Sites, func(h *treev1.SiteHealth) bool {
		// Remove the scheme, the path and the port.
		address := h.GetRegistry()
		if _, rest, ok := strings.Cut(address, "://"); ok {
			address = rest
		}
		address, _, _ = strings.Cut(address, "/")
		address, _, _ = strings.Cut(address, ":")
		return address == host
	})
}

// namingRules returns the rules by which sites rename repositories in their registries (registry.names). Rules
// that several sites share are returned once.
func (n nameResolver) namingRules() (out []*rename.Map) {
	seen := map[string]bool{}
	for _, h := range n.view().Sites {
		key := fmt.Sprint(h.GetRegistryNames())
		if len(h.GetRegistryNames()) > 0 && !seen[key] {
			seen[key] = true
			out = append(out, naming.RulesAt(h))
		}
	}
	return out
}

// withDefaultTag adds the newest tag to the name of a repository that has no tag "latest". It returns all
// other names unchanged.
func (n nameResolver) withDefaultTag(text string) string {
	p := pasted.Parse(text)
	_, hasLatest := n.snap.Get(catalog.Ref{Repository: text, Tag: "latest"})
	if hasLatest || p.Tag != "" || p.Digest != "" {
		return text
	}

	if records := n.existingTags(text); len(records) > 0 {
		return catalog.RefOf(records[0]).String()
	}
	return text
}

// existingTags returns the records of a repository's tags that are neither deleted nor expired, the newest
// first. It leaves out signatures and pins.
func (n nameResolver) existingTags(repository string) []*catalogv1.Record {
	return slices.DeleteFunc(Newest(n.snap.Releases(repository)), func(rec *catalogv1.Record) bool {
		return rec.GetDeleted() || catalog.Expired(rec)
	})
}

// withUndeliveredTag adds a tag to the name of a repository: the newest tag that is missing at place, which is a
// site or a group. If no tag is missing there, it returns the result of withDefaultTag. A name that has a tag
// or a digest is returned unchanged.
func (n nameResolver) withUndeliveredTag(text, place string) string {
	if p := pasted.Parse(text); p.Tag != "" || p.Digest != "" {
		return text
	}

	// Only the leader (IsRoot) has the reports of the sites. Another member returns the name unchanged, so
	// that the leader chooses the tag. If the group has no leader, it uses the default tag.
	if !n.overview.Node.IsRoot() {
		if n.overview.Router.WhyNoLeader() != "" {
			return n.withDefaultTag(text)
		}
		return text
	}

	if ref, found := n.newestMissingTag(text, place); found {
		return ref.String()
	}
	return n.withDefaultTag(text)
}

// newestMissingTag returns the newest tag of a repository that a site at place lacks. place is a site or a group.
func (n nameResolver) newestMissingTag(repository, place string) (_ catalog.Ref, found bool) {
	group := "" // stays empty if place is a site
	if FindSite(n.view(), place) == nil {
		group, _ = n.resolveGroup(place) // resolveWhySite returns the error
	}
	isIrrelevant := func(h *treev1.SiteHealth) bool {
		isInGroup := group != "" && h.GetGroup() == group
		isAtPlace := h.GetSite() == place || isInGroup
		return isWitness(h) || !isAtPlace
	}

	// The reports are requested for one batch of tags at a time, the newest tags first.
	for batch := range slices.Chunk(n.existingTags(repository), countBatch) {
		refs := make([]catalog.Ref, len(batch))
		for i, rec := range batch {
			refs[i] = catalog.RefOf(rec)
		}
		view := n.overview.Node.Health(refs...)
		sites := slices.DeleteFunc(slices.Clone(view.Sites), isIrrelevant)

		for i, rec := range batch {
			for _, h := range sites {
				if n.overview.Fabric(view).At(h, refs[i], rec).State.IsMissing() {
					return refs[i], true
				}
			}
		}
	}
	return catalog.Ref{}, false
}

// resolveAnyKind resolves a name that may be a group, a site or a ref. The name may begin with its kind, as in
// site/gd-a. A name that exists as it is written is returned unchanged. A name that had to be resolved is
// returned with its kind, as in group/hq/gd.
func (n nameResolver) resolveAnyKind(text string) (string, error) {
	kind, name := cutKind(text)
	if n.exists(text) || n.exists(name) {
		return text, nil
	}
	if kind == "site" {
		return text, nil // the name of a site has no other spellings
	}

	// Try the name as a group, and then as a ref. A given kind rules out the other attempt.
	if kind != "ref" {
		if group, err := n.resolveGroup(name); err != nil || group != name {
			return "group/" + group, err
		}
	}
	if kind != "group" {
		ref, err := n.resolveRef(name)
		if _, ok := n.overview.FindRef(ref); ok || err != nil {
			return "ref/" + ref, err
		}
	}
	return text, nil
}

// cutKind splits a text such as site/gd-a into its kind and its name. kind is empty if the text begins with none.
func cutKind(text string) (kind, name string) {
	kind, name, hasSlash := strings.Cut(text, "/")
	isKind := kind == "group" || kind == "site" || kind == "ref"
	if hasSlash && isKind {
		return kind, name
	}
	return "", text
}

// exists reports whether a ref, a group or a site has exactly this name.
func (n nameResolver) exists(name string) bool {
	_, isRef := n.overview.FindRef(name)
	return isRef || slices.Contains(GroupNames(n.view()), name) || FindSite(n.view(), name) != nil
}
