package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Server serves content to other sites. It decides which sites may read what, and finds the content in this
// site's registry or at further sites.
//
// Package transfer implements the protocol, and calls the methods of Server: see Transfer. Each request names
// its caller, and a purpose: the record, and the digest of its image or referrer (Root), for which the content
// is needed.
type Server struct {
	*Sites
	Desired *desired.View

	recent recentTargets
}

// Transfer returns the gRPC server for transfers. It completes cfg with the spool and with the methods of srv.
func (srv *Server) Transfer(cfg transfer.ServerConfig) (*transfer.Server, error) {
	cfg.Spool = srv.Local.Store.Spool()
	cfg.Self = srv.Caller()
	cfg.Flights = srv.Fetcher.Lookup

	cfg.Authorize = srv.Authorize
	cfg.Manifests = srv.ServeManifest
	cfg.Project = srv.DescribeProject
	cfg.ReadThrough = srv.ReadThrough
	cfg.PassOn = srv.PassOn
	cfg.Near = srv.FindNearby
	cfg.ConfirmMissing = srv.ConfirmMissing
	cfg.Rank = srv.rank

	if srv.Local.Registry != nil {
		cfg.Local = srv
	}
	return transfer.NewServer(cfg)
}

// OpenBlob implements transfer.Local.
func (srv *Server) OpenBlob(ctx context.Context, repo, digest string, off, length int64) (rc io.ReadCloser, err error) {
	if program := srv.Local.openProgram(repo, digest, off, length); program != nil {
		return program, nil
	}
	err = srv.readFromAnyRepository(ctx, repo, digest, func(ctx context.Context, repo string) (err error) {
		rc, err = srv.Local.Registry.OpenBlob(ctx, repo, digest, off, length)
		return err
	})
	return rc, err
}

// StatBlob implements transfer.Local.
func (srv *Server) StatBlob(ctx context.Context, repo, digest string) (size int64, err error) {
	if size := srv.Local.ProgramSize(repo, digest); size > 0 {
		return size, nil
	}
	err = srv.readFromAnyRepository(ctx, repo, digest, func(ctx context.Context, repo string) (err error) {
		size, err = srv.Local.Registry.StatBlob(ctx, repo, digest)
		return err
	})
	return size, err
}

// VerifyBlob checks a blob in this site's registry that another site has found to be corrupt.
func (srv *Server) VerifyBlob(ctx context.Context, repo, digest string, size int64) error {
	return srv.readFromAnyRepository(ctx, repo, digest, func(ctx context.Context, repo string) error {
		return srv.Local.Registry.VerifyBlob(ctx, repo, digest, size)
	})
}

// CheckBlob is like StatBlob, but also checks the blob against its expected size. It reports a damaged blob as
// not found, so that the blob is fetched from elsewhere.
func (srv *Server) CheckBlob(ctx context.Context, repo, digest string, size int64) (actualSize int64, err error) {
	if size := srv.Local.ProgramSize(repo, digest); size > 0 {
		return size, nil
	}
	err = srv.readFromAnyRepository(ctx, repo, digest, func(ctx context.Context, repo string) (err error) {
		actualSize, err = srv.Local.Registry.CheckBlob(ctx, repo, digest, size)
		return err
	})
	return actualSize, err
}

// readFromAnyRepository calls read for up to three repositories, until one has the blob:
//
//  1. repo, for which the blob is requested.
//  2. fanout's own repository, where the image may wait under a hold.
//  3. One other repository that has the blob, since a promotion from there may be running.
//
// The returned error is converted by transferError.
func (srv *Server) readFromAnyRepository(
	ctx context.Context, repo, digest string, read func(context.Context, string) error,
) error {
	if srv.lacksBuilds(repo) {
		return fmt.Errorf("%w: %w", transfer.ErrNotFound, errNotInRegistry)
	}

	ctx, answered := srv.whileAnswering(ctx)
	defer answered()

	err := read(ctx, repo)
	if srv.Local.Registry.MayBeHeld(repo, err) {
		err = read(ctx, registry.HeldRepository)
	}

	err = transferError(err)
	if errors.Is(err, transfer.ErrNotFound) {
		if other, ok := srv.otherRepositoryWith(digest, repo); ok && read(ctx, other) == nil {
			return nil
		}
	}
	return err
}

// otherRepositoryWith returns a repository besides except that has a blob, according to the store.
func (srv *Server) otherRepositoryWith(digest, except string) (repo string, ok bool) {
	names, _ := srv.Local.Store.BlobRepositories(digest)
	for _, name := range names {
		repo, ok := srv.Local.CatalogName(name)
		if ok && repo != except {
			return repo, true
		}
	}
	return "", false
}

// whileAnswering returns the context for a request to this site's registry that another site is waiting for.
// The context is canceled if the registry hangs, so that the other site can ask elsewhere: see local.Checks.
// If no other site can have the content, the request may take as long as the registry needs. The caller must
// call answered when the registry has answered.
func (srv *Server) whileAnswering(ctx context.Context) (_ context.Context, answered func()) {
	isOnlySource := srv.Config.Headquarters() && len(srv.otherMembers()) == 0
	if isOnlySource {
		return ctx, func() {}
	}
	return srv.Local.Checks.WhileAnswering(ctx)
}

// transferError converts an error of the registry to the error of package transfer that other sites
// understand.
func transferError(err error) error {
	switch {
	case errors.Is(err, registry.ErrNotFound), errors.Is(err, registry.ErrUnauthorized):
		// Harbor answers 401 for a project that does not exist.
		return fmt.Errorf("%w: %w", transfer.ErrNotFound, err)
	case errors.Is(err, local.ErrSilent):
		// Drop the original error. It also wraps context.Canceled, which would look as if the other site had canceled.
		return fmt.Errorf("%w: %w", transfer.ErrUnavailable, local.ErrSilent)
	}
	return err
}

// ReadThrough starts or joins the fetch of a blob that another site has requested and this site lacks. The result
// is that running fetch. ReadThrough implements transfer.ServerConfig.ReadThrough.
func (srv *Server) ReadThrough(ctx context.Context, req *transferv1.FetchRequest) (*transfer.Flight, error) {
	fetchesForGroup := srv.fetchesForGroup()
	if req.GetCaller().GetGroup() == srv.Config.Group && !fetchesForGroup {
		return nil, fmt.Errorf("%w: %s does not fetch from outside of the group", transfer.ErrNotFound, srv.Config.Site)
	}

	if srv.isInRestartingRegistry(ctx, req.GetDigest()) {
		return nil, fmt.Errorf("%w: the registry of %s has %s, but has just stopped responding", transfer.ErrUnavailable,
			srv.Config.Site, req.GetDigest())
	}

	request := requestOf(req.GetPurpose(), req.GetDigest())
	request.Size = req.GetSize()
	request.Delta = transfer.DeltaOf(req.GetDelta())
	return srv.Fetcher.Fetch(ctx, request)
}

// fetchesForGroup reports whether this site is the one that fetches for the other members of its group.
func (srv *Server) fetchesForGroup() bool {
	if srv.Config.Headquarters() {
		return srv.Node.IsRoot()
	}
	return srv.Node.Roster().IsCarrier
}

// registryRestartGrace is how long a registry may be down before its blobs are fetched again for other sites.
const registryRestartGrace = 30 * time.Second

// isInRestartingRegistry reports whether this site's registry has a blob, but has just gone down and may only be
// restarting. Fetching the blob would then send it over a link a second time. The requesting site can ask another
// member in the meantime.
func (srv *Server) isInRestartingRegistry(ctx context.Context, digest string) bool {
	if repos, _ := srv.Local.Store.BlobRepositories(digest); len(repos) == 0 || srv.Local.Registry == nil {
		return false
	}

	if state := srv.Local.Checks.State(); state.Err != nil {
		down := srv.Env.Since(state.Since)
		// down is negative if the clock has been set back.
		return down >= 0 && down < registryRestartGrace
	}

	// The regular checks may not have noticed an outage yet, so ping the registry. A registry that answers is
	// not restarting: it has lost the blob, or can't read it.
	ctx, cancel := context.WithTimeout(ctx, local.CheckEvery)
	defer cancel()
	return errors.Is(srv.Local.Registry.Ping(ctx), registry.ErrUnavailable)
}

// ServeManifest returns a manifest that another site has requested. It implements
// transfer.ServerConfig.Manifests.
func (srv *Server) ServeManifest(
	ctx context.Context, req *transferv1.ManifestsRequest, digest string,
) (store.Manifest, error) {
	if srv.Local.isLayer(req.GetPurpose().GetRoot(), digest) {
		// Earlier versions request the layers that an index lists, as in a build cache, as if they were
		// manifests. The registry would then read the whole layer.
		return store.Manifest{}, &transfer.OlderVersionError{Site: req.GetCaller().GetSite(), What: transfer.BuildCaches}
	}

	// AtHand means that the caller wants only what this site has itself.
	var findElsewhere findManifest
	if !req.GetAtHand() {
		findElsewhere = func(ctx context.Context, digest string) (store.Manifest, error) {
			return srv.manifestForCaller(ctx, req.GetCaller(), req.GetPurpose(), digest)
		}
	}
	return srv.manifestOrFind(ctx, req.GetPurpose().GetRepository(), digest, findElsewhere)
}

// findManifest is a function that gets a manifest from other sites.
type findManifest func(ctx context.Context, digest string) (store.Manifest, error)

// manifestOrFind returns a manifest from this site. If that fails, it calls findElsewhere, which may be nil.
// So a registry that can't be read now does not delay other sites.
func (srv *Server) manifestOrFind(
	ctx context.Context, repo, digest string, findElsewhere findManifest,
) (store.Manifest, error) {
	readCtx, answered := srv.whileAnswering(ctx)
	m, err := srv.Local.ReadManifest(readCtx, repo, digest)
	answered()
	if err == nil || findElsewhere == nil {
		return m, err
	}

	other, otherErr := findElsewhere(ctx, digest)
	if errors.Is(otherErr, transfer.ErrNotFound) && !errors.Is(err, transfer.ErrNotFound) {
		// Do not report "not found": this site's registry could not be read, and may have the manifest.
		return m, err
	}
	return other, otherErr
}

// manifestForCaller gets a manifest that this site lacks from further sites, on behalf of the caller. Which
// sites it asks depends on where the caller is in the tree.
func (srv *Server) manifestForCaller(
	ctx context.Context, caller *transferv1.Caller, purpose *transferv1.Purpose, digest string,
) (store.Manifest, error) {
	isCallerAbove := strings.HasPrefix(srv.Config.Group, caller.GetGroup()+"/")
	isCallerMember := caller.GetGroup() == srv.Config.Group

	switch {
	case isCallerAbove:
		// Search only in this group and below it.
		return srv.nearbyManifest(ctx, purpose, digest)
	case !isCallerMember:
		// The caller is below, so search all sources.
		return srv.ManifestFromPeers(ctx, purpose, digest)
	case !srv.fetchesForGroup():
		// For the members, only one site of the group searches.
		return store.Manifest{}, fmt.Errorf("manifest %s: %w", digest, transfer.ErrNotFound)
	case srv.Config.Headquarters():
		// This site is the leader of headquarters, which has no group above it.
		return srv.nearbyManifest(ctx, purpose, digest)
	default:
		// This site is the carrier, which fetches over the group's link. The members receive a record at the same
		// time as the carrier, and may ask before it has the manifest.
		return srv.ManifestFromPeers(ctx, purpose, digest)
	}
}

// nearbyManifest requests a manifest from the other members, and then from groups below.
func (srv *Server) nearbyManifest(ctx context.Context, p *transferv1.Purpose, digest string) (store.Manifest, error) {
	p = srv.withKnownRevision(p)
	// The members answer only from their own content. The groups below may ask further sites.
	const ownContentOnly, mayAskFurther = true, false
	m, err := srv.AskManifests(ctx, srv.otherMembers(), p, digest, ownContentOnly)
	if err == nil {
		return m, nil
	}
	return srv.AskManifests(ctx, srv.ChildrenWith(p.GetRepository()), p, digest, mayAskFurther)
}
