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

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// refUse is what a request does with the refs that it names.
type refUse int

const (
	useRead    refUse = iota
	useChange         // refs of the catalog
	usePromote        // refs of the catalog, which may have a digest
	usePublish        // refs that may be new
)

// nameResolver finds out what a person means by a name. A name that exists as it is has no other meaning.
type nameResolver struct {
	overview *Overview
	snap     *catalog.Snapshot
	view     func() tree.HealthView // most requests need none
	use      refUse
	// promoteAs is the tag that a promotion moves, if it names one.
	promoteAs string
	// isPushed reports whether a registry of headquarters has an unpublished push. It may be nil.
	isPushed func(catalog.Ref) bool
}

// ResolveNames replaces what a person may have pasted into a request by names of the catalog: refs with the host of a
// registry or with a digest, names that a repository has in a site's registry, pages of Harbor, the last part of a
// group's path, and its display name. It is the only place that does this, for all commands and for the web page.
func (o *Overview) ResolveNames(req any) error { return o.ResolveNamesWithPushes(req, nil) }

// ResolveNamesWithPushes is Understand for a request that may name a push which is not published yet. isPushed reports whether
// a registry of headquarters has one.
func (o *Overview) ResolveNamesWithPushes(req any, isPushed func(catalog.Ref) bool) error {
	message, ok := req.(proto.Message)
	if !ok {
		return nil
	}
	resolver := nameResolver{
		overview: o,
		snap:     o.Node.Catalog(),
		use:      useChange,
		view:     sync.OnceValue(func() tree.HealthView { return o.Node.Health() }),
	}
	switch r := req.(type) {
	case *adminv1.WhereRequest, *adminv1.WhyRequest, *adminv1.ImagesRequest, *adminv1.DescribeRequest,
		*adminv1.EventsRequest, *adminv1.CallsRequest:
		resolver.use = useRead
	case *adminv1.StartRolloutRequest:
		resolver.use = usePromote
		resolver.promoteAs = r.GetAs()
		resolver.isPushed = isPushed
		r.To = resolver.resolveTargetRepository(r)
	case *adminv1.PublishRequest:
		resolver.use = usePublish
		resolver.isPushed = isPushed
	}
	for _, f := range []struct {
		field protoreflect.Name
		mean  func(string) (string, error)
	}{{"group", resolver.resolveGroup}, {"ref", resolver.resolveRef}, {"exact_ref", resolver.resolveRef}, {"refs", resolver.resolveRef}, {"repository", resolver.resolveRef}} {
		if err := resolveField(message.ProtoReflect(), f.field, f.mean); err != nil {
			return err
		}
	}
	var err error
	switch r := req.(type) {
	case *adminv1.PublishRequest:
		// A tag with a digest is a pin only with a time. Otherwise it must not reach an older member as ref.
		if p := pasted.Parse(r.GetRef()); p.Tag != "" && registry.ValidDigest(p.Digest) {
			if r.GetPinFor() != nil {
				r.Ref = catalog.PinRef(p.Whole(), p.Digest).String()
			} else {
				r.Ref, r.ExactRef = "", r.GetRef()
			}
		}
	case *adminv1.DescribeRequest:
		r.Name, err = resolver.resolveAnyKind(r.GetName())
	case *adminv1.EventsRequest:
		if r.GetOf() != "" {
			r.Of, err = resolver.resolveAnyKind(r.GetOf())
		}
	case *adminv1.WhereRequest:
		r.Ref = resolver.withDefaultTag(r.GetRef())
	case *adminv1.WhyRequest:
		r.Ref = resolver.withMissingTag(r.GetRef(), r.GetSite())
		err = resolver.resolveWhySite(r)
	case *adminv1.ExamineRequest:
		err = resolver.resolveExamineSite(r)
	}
	return err
}

// ChangesByDigest reports whether a digest decides which tag a request changes. Understand then needs the current catalog: a
// member that has missed a pin would take its digest for a tag, and delete that.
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
	case *adminv1.StartRolloutRequest: // the root checks a digest that comes with its tag
		return slices.ContainsFunc(r.GetRefs(), hasOnlyDigest)
	}
	return false
}

// resolveField changes a field with one text or several, if a message has it.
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

// maxListedNames bounds the names that are listed for an ambiguous one.
const maxListedNames = 5

// ambiguousNameError lists what a text may mean.
func ambiguousNameError(text string, found []string) error {
	more := ""
	if n := len(found) - maxListedNames; n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	return status.Errorf(codes.InvalidArgument, "%q may be %s%s; write one of these names", text,
		strings.Join(found[:min(len(found), maxListedNames)], " or "), more)
}

// resolveGroup returns the path of a group, of which only the last parts may be given.
func (n nameResolver) resolveGroup(text string) (string, error) {
	switch found := n.overview.groupsNamed(n.view(), text); len(found) {
	case 0:
		return text, nil
	case 1:
		return found[0], nil
	default:
		return "", ambiguousNameError(text, found)
	}
}

// FindPlace returns the group that a name means, or else the site and its group. Both are empty for other names. A group
// comes first, since its only site often has the same name.
func (o *Overview) FindPlace(text string) (group, site string, err error) {
	view := o.Node.Health()
	groups := o.groupsNamed(view, text)
	if len(groups) == 0 {
		groups = o.groupsNamed(view, strings.TrimPrefix(text, "group/"))
	}
	h := FindSite(view, strings.TrimPrefix(text, "site/"))
	switch {
	case h != nil && slices.Contains(groups, h.GetGroup()):
		return h.GetGroup(), "", nil
	case h != nil:
		return h.GetGroup(), h.GetSite(), nil
	case len(groups) == 1:
		return groups[0], "", nil
	case len(groups) > 1:
		return "", "", ambiguousNameError(text, groups)
	}
	return "", "", nil
}

// resolveRef returns a ref or a repository with its name in the catalog.
func (n nameResolver) resolveRef(text string) (string, error) {
	p := pasted.Parse(text)
	repository, err := n.resolveRepository(p)
	if err != nil {
		return "", err
	}
	tag := p.Tag
	digest := p.Digest
	if n.use == usePublish && repository != "" && tag == "" && registry.ValidDigest(digest) {
		return catalog.PinRef(repository, digest).String(), nil
	}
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

func (n nameResolver) isInCatalog(repository string) bool {
	for range n.snap.Repository(repository) {
		return true
	}
	return false
}

// resolveRepository returns the name of a repository in the catalog.
func (n nameResolver) resolveRepository(parsed pasted.Name) (string, error) {
	name := parsed.Whole()
	if name == "" || !parsed.Page && n.isInCatalog(name) {
		return name, nil
	}
	if parsed.Maybe && n.hasHost(parsed) {
		name = parsed.Repository
	}
	matches := func(repository string) bool { return repository == name || strings.HasSuffix(repository, "/"+name) }
	if !parsed.Page {
		rules := n.namingRules()
		if n.isInCatalog(name) || n.use == usePublish || len(rules) == 0 {
			return name, nil
		}
		matches = func(repository string) bool {
			return slices.ContainsFunc(rules, func(r *rename.Map) bool {
				there := r.Name(repository)
				return there == name || there == parsed.Repository
			})
		}
	}
	var found []string
	for repository := range n.snap.Repositories("**") {
		if matches(repository) {
			found = append(found, repository)
		}
	}
	switch {
	case len(found) > 1:
		return "", ambiguousNameError(name, found)
	case len(found) == 1 && (parsed.Page || n.use == useRead):
		return found[0], nil
	case len(found) == 1:
		return "", status.Errorf(codes.NotFound, "%s is not in the catalog; a site's registry has %s under this name: "+
			"write %[2]s", name, found[0])
	case parsed.Page:
		return "", status.Errorf(codes.NotFound, "no repository of the catalog is named %s, in any project; "+
			"'fanoutctl images' lists them", name)
	}
	return name, nil
}

// hasHost reports whether the first part of a name that the catalog does not have is the host of a registry. Often no site
// knows that host, because it is the name of a load balancer.
func (n nameResolver) hasHost(p pasted.Name) bool {
	if n.isRegistryHost(p.Host) || n.use != usePublish && n.isInCatalog(p.Repository) {
		return true
	}

	// A new repository may begin with a part such as docker.io. Only the registries can tell that from a host.
	ref := catalog.Ref{Repository: p.Whole(), Tag: cmp.Or(p.Tag, "latest")}
	if p.Tag == "" && registry.ValidDigest(p.Digest) {
		ref = catalog.PinRef(p.Whole(), p.Digest)
	}
	if n.isPushed == nil || !registry.ValidRepository(ref.Repository) || n.isNamespace(p.Host) {
		return false
	}
	return !n.isPushed(ref) && !n.isNamespace(p.Host) // the push may have been published meanwhile
}

// isNamespace reports whether a repository of the current catalog begins with a part.
func (n nameResolver) isNamespace(part string) bool {
	for range n.overview.Node.Catalog().Repositories(part + "/*/**") {
		return true
	}
	return false
}

// resolveTargetRepository returns the repository into which a request promotes, without the host that its images are named with.
func (n nameResolver) resolveTargetRepository(r *adminv1.StartRolloutRequest) string {
	to := pasted.Parse(r.GetTo())
	if !to.Maybe || n.isInCatalog(to.Whole()) {
		return r.GetTo()
	}
	sharesHost := func(text string) bool {
		p := pasted.Parse(text)
		return p.Host == to.Host && !n.isInCatalog(p.Whole()) && n.hasHost(p)
	}
	if n.isRegistryHost(to.Host) || slices.ContainsFunc(r.GetRefs(), sharesHost) {
		return to.Repository
	}
	return r.GetTo()
}

// RepositoryFinder returns a function that finds the repository of the catalog for the name that a cluster pulls. Its result is
// empty if there is none, or if there are several.
func (o *Overview) RepositoryFinder() func(pasted.Name) string {
	n := nameResolver{
		overview: o,
		snap:     o.Node.Catalog(),
		use:      useRead,
		view:     sync.OnceValue(func() tree.HealthView { return o.Node.Health() }),
	}
	return func(name pasted.Name) string {
		repository, err := n.resolveRepository(name)
		if err != nil || !n.isInCatalog(repository) {
			return ""
		}
		return repository
	}
}

// isRegistryHost reports whether a site's registry has a host name.
func (n nameResolver) isRegistryHost(host string) bool {
	return slices.ContainsFunc(n.view().Sites, func(h *treev1.SiteHealth) bool {
		address := h.GetRegistry()
		if _, rest, ok := strings.Cut(address, "://"); ok {
			address = rest
		}
		address, _, _ = strings.Cut(address, "/")
		address, _, _ = strings.Cut(address, ":")
		return address == host
	})
}

// namingRules returns the different rules by which sites name repositories in their registries.
func (n nameResolver) namingRules() (out []*rename.Map) {
	seen := map[string]bool{}
	for _, h := range n.view().Sites {
		if key := fmt.Sprint(h.GetRegistryNames()); len(h.GetRegistryNames()) > 0 && !seen[key] {
			seen[key] = true
			out = append(out, naming.RulesAt(h))
		}
	}
	return out
}

// resolveDigest returns the tag that a digest stands for. Repository and tag may be empty. A pin comes before other tags,
// except in a promotion: that would then move no tag that clusters use.
func (n nameResolver) resolveDigest(repository, tag, digest string) (string, string, error) {
	if tag != "" {
		ref := catalog.Ref{Repository: repository, Tag: tag}
		rec, ok := n.snap.Get(ref)
		current := cmp.Or(catalog.ShownBy(rec, n.overview.Config.Group), rec.GetTarget().GetDigest()) // a deleted tag had its target
		switch {
		case n.use == usePromote: // it keeps the digest
		case !ok:
			return "", "", status.Errorf(codes.NotFound, "%s is not in the catalog, with any digest; "+
				"to see why, run 'fanoutctl where %[1]s'", ref)
		case current != digest && catalog.TagDigest(rec) != digest:
			return "", "", OtherDigestError(ref, digest, current)
		}
		return repository, tag, nil
	}
	if rec, ok := n.snap.Get(catalog.Ref{Repository: repository, Tag: "latest"}); ok && n.use == usePromote && hasOrHadDigest(rec, digest) {
		return repository, "latest", nil
	}
	records := n.snap.Mentioning(digest)
	if repository != "" {
		records = n.snap.Repository(repository)
	}
	var found, pins []string
	for rec := range records {
		signature := catalog.SignedDigest(rec.GetTag()) != ""
		switch {
		case catalog.PinnedDigest(rec.GetTag()) == digest:
			// A pin that has ended counts for changes, so that a second unpublish does not delete a tag.
			if !catalog.Tombstone(rec) || n.use == useChange {
				pins = append(pins, catalog.RefOf(rec).String())
			}
		case !signature && (catalog.TagDigest(rec) == digest || n.use == usePromote && hasOrHadDigest(rec, digest)):
			found = append(found, catalog.RefOf(rec).String())
		}
	}
	if len(pins) > 0 && (n.use != usePromote || len(found) == 0) {
		found = pins
	}
	if len(found) > 1 && repository != "" && n.promoteAs != "" { // each of them leads to the same promotion
		found = slices.DeleteFunc(found, func(ref string) bool { return ref == repository+":"+n.promoteAs })[:1]
	}
	switch len(found) {
	case 0:
		if repository != "" && n.use != usePromote {
			return repository, catalog.PinRef(repository, digest).Tag, nil // the call explains that it is not pinned
		}
		return "", "", status.Errorf(codes.NotFound, "no tag of %s has the digest %s now; 'fanoutctl images' lists them",
			cmp.Or(repository, "the catalog"), digests.Short(digest))
	case 1:
		ref, err := catalog.ParseRef(found[0])
		return ref.Repository, ref.Tag, err
	}
	return "", "", ambiguousNameError(digests.Short(digest), found)
}

// OtherDigestError is the error for a tag that does not have the digest with which it was named.
func OtherDigestError(ref catalog.Ref, named, current string) error {
	return status.Errorf(codes.FailedPrecondition, "%s is not %s now, but %s; leave out the digest for that",
		ref, digests.Short(named), cmp.Or(digests.Short(current), "deleted"))
}

// hasOrHadDigest reports whether a tag has a digest somewhere, or had it.
func hasOrHadDigest(rec *catalogv1.Record, digest string) bool {
	return slices.Contains(rec.GetHistory(), digest) || slices.ContainsFunc(catalog.Content(rec),
		func(c catalog.Target) bool { return c.Descriptor.GetDigest() == digest })
}

// withDefaultTag adds the newest tag to a repository that has no tag "latest".
func (n nameResolver) withDefaultTag(text string) string {
	p := pasted.Parse(text)
	if _, latest := n.snap.Get(catalog.Ref{Repository: text, Tag: "latest"}); latest || p.Tag != "" || p.Digest != "" {
		return text
	}
	if live := n.liveTags(text); len(live) > 0 {
		return catalog.RefOf(live[0]).String()
	}
	return text
}

// liveTags returns the releases of a repository that are neither deleted nor expired, the newest first.
func (n nameResolver) liveTags(repository string) []*catalogv1.Record {
	return slices.DeleteFunc(Newest(n.snap.Releases(repository)), func(rec *catalogv1.Record) bool {
		return rec.GetDeleted() || catalog.Expired(rec)
	})
}

// withMissingTag adds the newest tag that a site, or a site of a group, lacks to a repository without a tag. If there is none, it
// is tagged. Only the root knows what sites lack, so another member leaves the choice to it.
func (n nameResolver) withMissingTag(text, place string) string {
	if p := pasted.Parse(text); p.Tag != "" || p.Digest != "" {
		return text
	}
	if !n.overview.Node.IsRoot() {
		if n.overview.Router.WhyNoLeader() != "" {
			return n.withDefaultTag(text)
		}
		return text
	}
	group := ""
	if FindSite(n.view(), place) == nil {
		group, _ = n.resolveGroup(place) // site returns the error
	}
	for batch := range slices.Chunk(n.liveTags(text), countBatch) {
		refs := make([]catalog.Ref, len(batch))
		for i, rec := range batch {
			refs[i] = catalog.RefOf(rec)
		}
		view := n.overview.Node.Health(refs...)
		sites := slices.DeleteFunc(slices.Clone(view.Sites), func(h *treev1.SiteHealth) bool {
			return h.GetRegistryType() == "none" || h.GetSite() != place && (group == "" || h.GetGroup() != group)
		})
		for i, rec := range batch {
			for _, h := range sites {
				if n.overview.Fabric(view).At(h, refs[i], rec).State.Missing() {
					return refs[i].String()
				}
			}
		}
	}
	return n.withDefaultTag(text)
}

// resolveAnyKind returns a group, a site or a ref, where each of them is allowed. What exists as it is written stays, also with
// the kind before it, as in site/gd-a.
func (n nameResolver) resolveAnyKind(text string) (string, error) {
	exists := func(name string) bool {
		_, ref := n.overview.FindRef(name)
		return ref || slices.Contains(GroupNames(n.view()), name) || FindSite(n.view(), name) != nil
	}
	kind, name, prefixed := strings.Cut(text, "/")
	prefixed = prefixed && (kind == "group" || kind == "site" || kind == "ref")
	if !prefixed {
		kind = ""
		name = text
	}
	if exists(text) || exists(name) || kind == "site" {
		return text, nil
	}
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

// resolveWhySite replaces a group that is named instead of a site by the site of that group that is furthest from having the
// ref. Only the root knows which one that is.
func (n nameResolver) resolveWhySite(req *adminv1.WhyRequest) error {
	if req.GetSite() == "" || FindSite(n.view(), req.GetSite()) != nil {
		return nil
	}
	ref, isInCatalog := n.overview.FindRef(req.GetRef())
	group, err := n.resolveGroup(req.GetSite())
	if err != nil || !slices.Contains(GroupNames(n.view()), group) || !n.overview.Node.IsRoot() {
		return err
	}
	if !isInCatalog {
		// The call asks the registries of headquarters for the ref, or says what is wrong with it. No site has it yet.
		for _, h := range n.view().Sites {
			if h.GetGroup() != group {
				continue
			}
			req.Site = h.GetSite()
			if h.GetRegistryType() != "none" {
				break
			}
		}
		return nil
	}
	rec, _ := n.snap.Get(ref)
	for _, s := range n.overview.siteRefs(n.overview.Node.Health(ref), ref, rec, nil) {
		if s.GetGroup() == group && (FindSite(n.view(), req.GetSite()) == nil || states.Of(s) != states.Delivered) {
			req.Site = s.GetSite()
			if states.Of(s) != states.Delivered {
				return nil
			}
		}
	}
	return nil
}

// resolveExamineSite replaces a group that is named instead of a site by all its members.
func (n nameResolver) resolveExamineSite(req *adminv1.ExamineRequest) error {
	if req.GetSite() == "" || FindSite(n.view(), req.GetSite()) != nil {
		return nil
	}
	group, err := n.resolveGroup(req.GetSite())
	if err != nil {
		return err
	}
	if sites := SiteNames(n.view(), group); len(sites) > 0 {
		req.Site = sites[0]
		req.Members = true
	}
	return nil
}
