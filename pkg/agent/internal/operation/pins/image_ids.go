package pins

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// parallelIDs is the number of image IDs that are pinned at a time. Concurrent changes share entries of the
// raft log.
const parallelIDs = 16

// repository is a repository of the catalog in which the image of an image ID may be found.
type repository struct {
	name string
	// wholeImages maps each manifest of the repository to the image that it is or belongs to. Its first call
	// reads all indexes, and later calls return the same map.
	wholeImages func() map[string]string
}

// PinIDs pins the images that clusters report by their image IDs, such as "host/team/app@sha256:…". It sends
// at least one response for each ID, and returns the responses of the new pins. groups lists the sites, whose
// registries may have other names for the repositories.
//
// A node reports the name under which it first pulled an image, and that may be any name, at any host. So only
// the digest is reliable. The image is pinned in each repository that has it and that the caller may publish.
// The responses mention no other repository.
func (r *Request) PinIDs(
	ctx context.Context, ids []string, groups []*adminv1.TreeGroup, send func(*adminv1.PublishResponse) error,
) (added []*adminv1.PublishResponse, err error) {
	reposByName := r.repositoriesByName(ctx, groups)
	matches := r.catalogMatches(ids)

	results := make([][]*adminv1.PublishResponse, len(ids))
	var g errgroup.Group
	g.SetLimit(parallelIDs)
	for i, id := range ids {
		g.Go(func() error {
			results[i] = r.pinID(ctx, id, reposByName, matches)
			for _, res := range results[i] {
				res.ImageId = id
			}
			return nil
		})
	}
	_ = g.Wait() // each result has its own error

	for _, res := range slices.Concat(results...) {
		ctxErr := ctx.Err()
		sendErr := send(res)
		if err := cmp.Or(ctxErr, sendErr); err != nil {
			return nil, err
		}
		if res.GetOutcome() == Pinned {
			added = append(added, res)
		}
	}
	return added, nil
}

// match is the image that an image ID stands for in one repository.
type match struct {
	// image is the digest to pin.
	image string
	// isCurrent is true if a tag or a pin has the image now, and the repository is published and not in shadow
	// mode. Nothing should then prevent a new pin.
	isCurrent bool
}

// catalogMatches finds the repositories whose records have or had the digests of some image IDs. The result is
// keyed by digest and then by repository, and has a map for each valid digest. It reads the catalog once for
// all IDs.
func (r *Request) catalogMatches(ids []string) map[string]map[string]match {
	matches := map[string]map[string]match{}
	for _, id := range ids {
		if digest := pasted.Parse(id).Digest; registry.ValidDigest(digest) {
			matches[digest] = map[string]match{}
		}
	}

	for rec := range r.Node.Catalog().Mentioning(slices.Collect(maps.Keys(matches))...) {
		repo := rec.GetRepository()
		for _, digest := range imageDigests(rec) {
			found, isWanted := matches[digest]
			if !isWanted {
				continue
			}
			// One record of the repository is enough to make the match current.
			isCurrent := found[repo].isCurrent || r.isCurrentImage(rec, digest)
			found[repo] = match{image: digest, isCurrent: isCurrent}
		}
	}
	return matches
}

// isCurrentImage reports whether a record has an image now, in a repository that accepts pins.
func (r *Request) isCurrentImage(rec *catalogv1.Record, digest string) bool {
	if catalog.Tombstone(rec) || catalog.Expired(rec) {
		return false
	}
	isImage := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest }
	if !slices.ContainsFunc(catalog.Images(rec), isImage) {
		return false
	}
	repo := rec.GetRepository()
	return r.Desired.Publishes(catalog.Ref{Repository: repo}) && !r.Desired.Shadows(repo)
}

// repositoriesByName returns the repositories of the catalog, keyed by each name that they have in the
// registry of any site.
func (r *Request) repositoriesByName(ctx context.Context, groups []*adminv1.TreeGroup) map[string][]*repository {
	// Collect the distinct rules by which sites rename repositories, keyed by their text. The nil rule renames
	// nothing, so each repository is also found under its name in the catalog.
	rules := map[string]*rename.Map{"": nil}
	for _, g := range groups {
		for _, m := range g.GetMembers() {
			if list := m.GetRegistryNames(); len(list) > 0 {
				rules[fmt.Sprint(list)] = naming.RulesAt(&treev1.SiteHealth{RegistryNames: list})
			}
		}
	}

	reposByName := map[string][]*repository{}
	for name := range r.Node.Catalog().Repositories("**") {
		repo := &repository{
			name:        name,
			wholeImages: sync.OnceValue(func() map[string]string { return r.wholeImages(ctx, name) }),
		}
		for _, rule := range rules {
			if localName := rule.Name(name); !slices.Contains(reposByName[localName], repo) {
				reposByName[localName] = append(reposByName[localName], repo)
			}
		}
	}
	return reposByName
}

// pinID pins the image of one image ID. It returns a response for each repository in which it tried to pin the
// image. If there is no such repository, it returns a single response with the reason. reposByName comes from
// repositoriesByName, and matches comes from catalogMatches.
func (r *Request) pinID(
	ctx context.Context, id string, reposByName map[string][]*repository, matches map[string]map[string]match,
) []*adminv1.PublishResponse {
	name := pasted.Parse(id)
	switch {
	case registry.ValidDigest(id), registry.ValidDigest("sha256:" + id): // CRI-O leaves out the algorithm
		return singleResponse(Skipped, "it is the node's own ID of an image; to pin that image, write REPOSITORY@sha256:…")
	case !registry.ValidDigest(name.Digest) || name.Repository == "":
		return singleResponse(Failed, "it is not an image ID; write REPOSITORY@sha256:…")
	}

	// Look for the digest among the images of records, and then inside their indexes.
	namedRepos := repositoriesNamed(name, reposByName)
	found := maps.Clone(matches[name.Digest])
	likelyRepos := slices.Concat(namedRepos, r.repositoriesWithConfigOf(name.Digest, reposByName))
	addIndexMatches(ctx, found, name.Digest, likelyRepos)
	maps.DeleteFunc(found, func(repo string, _ match) bool { return checkMayPublish(ctx, repo) != nil })

	// If no repository with the name in the ID has the image, a registry of headquarters may still have it.
	var results []*adminv1.PublishResponse
	hasImage := func(repo *repository) bool { return found[repo.name].image != "" }
	if !slices.ContainsFunc(namedRepos, hasImage) {
		results = r.pinUnrecorded(ctx, name, namedRepos)
	}
	results = r.pinFound(ctx, found, results)
	if len(results) == 0 {
		return explainNotFound(ctx, namedRepos)
	}
	return results
}

// repositoriesNamed returns the repositories of the catalog that the name in an image ID can mean.
func repositoriesNamed(name pasted.Name, reposByName map[string][]*repository) []*repository {
	repos := slices.Concat(reposByName[name.FullRepository()], reposByName[name.Repository])
	if name.Host == "" { // Docker reports docker.io/library/nginx as nginx, also if it came from a mirror
		repos = append(repos, reposByName["library/"+name.Repository]...)
	}
	return repos
}

// addIndexMatches adds to found those of repos that have a digest inside an index. A runtime may report the
// manifest of its platform, while the pod names the index. So it is the index that must be pinned.
func addIndexMatches(ctx context.Context, found map[string]match, digest string, repos []*repository) {
	for _, repo := range repos {
		if _, isFound := found[repo.name]; isFound || checkMayPublish(ctx, repo.name) != nil {
			continue
		}
		if image := repo.wholeImages()[digest]; image != "" {
			found[repo.name] = match{image: image}
		}
	}
}

// explainNotFound returns the response for an image that was found nowhere. It depends only on the name in the
// ID, so that it does not reveal the content of repositories that the caller may not publish.
func explainNotFound(ctx context.Context, namedRepos []*repository) []*adminv1.PublishResponse {
	for _, repo := range namedRepos {
		if err := checkMayPublish(ctx, repo.name); err != nil {
			return singleResponse(Failed, wording.Of(err))
		}
	}
	return singleResponse(Skipped, "it is foreign: no repository that you may publish has this image")
}

func singleResponse(outcome, message string) []*adminv1.PublishResponse {
	return []*adminv1.PublishResponse{{Outcome: outcome, Message: message}}
}

// repositoriesWithConfigOf returns the repositories in which this site has seen the config blob of a manifest.
// They are the candidates for an index that contains the manifest. The catalog does not list the manifests of
// an index, and it would take too long to read all indexes.
func (r *Request) repositoriesWithConfigOf(digest string, reposByName map[string][]*repository) (repos []*repository) {
	m, err := r.Store.PeekManifest(digest)
	if err != nil {
		return nil
	}

	parsed, err := registry.ParseManifest(registry.Manifest(m))
	if err != nil || len(parsed.Blobs) == 0 {
		return nil
	}

	// The first blob is the config. The error is ignored, since the names are only hints.
	localNames, _ := r.Store.BlobRepositories(parsed.Blobs[0].GetDigest())
	for _, name := range localNames {
		repos = append(repos, reposByName[name]...)
	}
	return repos
}

// pinFound pins an image in the repositories that are the keys of found, and appends the responses to results.
//
// The pin may be refused in a repository where match.isCurrent is false, for example because the content is
// lost. If the image could be pinned in another repository, such a refusal is reported as Skipped, not as Failed.
func (r *Request) pinFound(
	ctx context.Context, found map[string]match, results []*adminv1.PublishResponse,
) []*adminv1.PublishResponse {
	var refused []*adminv1.PublishResponse
	for _, repo := range slices.Sorted(maps.Keys(found)) {
		res, err := r.pinAndDescribe(ctx, catalog.PinRef(repo, found[repo].image))
		results = append(results, res)
		if !found[repo].isCurrent && status.Code(err) == codes.FailedPrecondition {
			refused = append(refused, res)
		}
	}

	succeeded := func(res *adminv1.PublishResponse) bool { return res.GetOutcome() != Failed }
	if slices.ContainsFunc(results, succeeded) {
		for _, res := range refused {
			res.Outcome = Skipped
		}
	}
	return results
}

// pinUnrecorded looks for an image in the registries of headquarters, under each repository name that its ID
// can mean, and pins the first match. It returns the response of that pin, or of the first failure other than
// a missing image. It returns nil if the image is missing under all names.
func (r *Request) pinUnrecorded(ctx context.Context, name pasted.Name, namedRepos []*repository) []*adminv1.PublishResponse {
	var inCatalog []string
	for _, repo := range namedRepos {
		inCatalog = append(inCatalog, repo.name)
	}
	// The catalog may not know the repository yet, so also try the name as it is written in the ID.
	asWritten := []string{name.FullRepository(), name.Repository}

	var tried []string
	for i, repo := range slices.Concat(inCatalog, asWritten) {
		if slices.Contains(tried, repo) || !registry.ValidRepository(repo) {
			continue
		}
		if !r.Desired.Publishes(catalog.Ref{Repository: repo}) || checkMayPublish(ctx, repo) != nil {
			continue
		}

		tried = append(tried, repo)
		res, err := r.pinAndDescribe(ctx, catalog.PinRef(repo, name.Digest))
		isInCatalog := i < len(inCatalog)
		if !meansImageMissing(err, isInCatalog) {
			return []*adminv1.PublishResponse{res}
		}
	}
	return nil
}

// meansImageMissing reports whether the error of a pin means that the repository does not have the image.
func meansImageMissing(pinErr error, isInCatalog bool) bool {
	if pinErr == nil {
		return false
	}
	if isInCatalog {
		return status.Code(pinErr) == codes.NotFound
	}
	// Registries refuse unknown names in many ways, so every error counts, except that of an outage.
	return status.Code(pinErr) != codes.Unavailable
}

// checkMayPublish returns an error unless the caller's roles allow a pin in a repository.
func checkMayPublish(ctx context.Context, repo string) error {
	return guard.Allow(ctx, access.Action{Verb: access.Publish, Repositories: []string{repo}})
}

// pinAndDescribe pins a digest, and returns the response for the caller. If the pin fails, it returns both the
// error and a response that describes it.
func (r *Request) pinAndDescribe(ctx context.Context, pin catalog.Ref) (*adminv1.PublishResponse, error) {
	rec, outcome, err := r.Pin(ctx, pin)
	res := &adminv1.PublishResponse{
		Ref:         pin.String(),
		Digest:      catalog.PinnedDigest(pin.Tag),
		Outcome:     outcome,
		Revision:    rec.GetRevision(),
		PinnedUntil: catalog.PinnedUntil(rec),
		Message:     r.Note(rec),
	}

	if err != nil {
		res.Outcome = Failed
		res.Message = wording.Of(err)
	}
	return res, err
}
