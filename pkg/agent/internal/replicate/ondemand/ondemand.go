// Package ondemand answers the pulls of images that an embedded registry does not have.
//
// A group can subscribe to only some tags of a repository, such as the newest ones. If a client pulls one of
// the other tags, this package fetches the image from other sites into the spool, the agent's disk cache, and
// serves it from there. It also counts the pulls that it can't serve, so that they can be reported. DESIGN.md
// describes the model.
package ondemand

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxRemembered is the capacity of each of these caches of a Site: notes, answers, verified, and the
	// counts in misses.
	maxRemembered = 1000
	// maxImages limits the number of images whose lists of parts are kept in memory.
	maxImages = 256
	// findTimeout limits the search for an image and its manifests. It is shorter than the 30 seconds for
	// which containerd waits for an answer.
	findTimeout = 15 * time.Second
	// cutOffTimeout limits a request to other sites while the group is cut off from headquarters. It is short,
	// because clients try several times.
	cutOffTimeout = 4 * time.Second
)

// Deps contains the dependencies of a Site.
type Deps struct {
	Config  *config.Config
	Env     *env.Env
	Node    *member.Member
	Desired *desired.View
	Names   *naming.Names
	Content *source.Server
	Disk    *space.Disk

	// Queue queues the delivery of a record, even if it was deferred because of a backlog.
	Queue func(*catalog.Snapshot, *catalogv1.Record)
	// Report wakes the sender of this site's report. It is set when the result of Misses or Awaited has
	// changed.
	Report wait.Notifier
	Logger *slog.Logger
}

// Site answers the pulls for which the embedded registry has no content. It implements registry.Missing, and
// is safe for concurrent use.
//
// The registry calls Manifest or Blob. Both first find the record that contains the content (find.go). A blob
// is then fetched into the spool (fetch.go), and the client reads it while it arrives (reader.go).
//
// The group "keeps" the tags that its subscription selects. These are delivered to the registry as usual. If a
// client pulls one of them too early, its delivery only gets a higher priority (priority.go).
type Site struct {
	Deps
	// notes has the records of the refs that were served on demand.
	notes noteCache
	// answers has the results of recent queries for records.
	answers answerCache
	images  lru.Cache[string, image] // by the digest of the image or referrer
	fetches fetchSet
	// misses counts the pulls that could not be served.
	misses   missTracker
	requests *prometheus.CounterVec

	// copying is the set of image digests for which cacheSharedLayers is running.
	copying sync.Map
	// verified contains the time at which each blob in the spool last matched its digest.
	verified lru.Cache[string, time.Time]
	// warnings limits the rate of warnings, so that clients can't flood the log.
	warnings rate.Sometimes
}

// New returns a Site, which serves nothing until Start is called.
func New(deps Deps) *Site {
	s := &Site{
		Deps:    deps,
		answers: newAnswerCache(),
		images:  lru.New[string, image](maxImages),
		fetches: fetchSet{byDigest: map[string]*fetch{}},
		misses: missTracker{
			counts:   lru.NewUnlocked[imageName, missCount](maxRemembered, nil),
			reported: map[imageName]time.Time{},
		},
		verified: lru.New[string, time.Time](maxRemembered),
		warnings: rate.Sometimes{Interval: time.Minute},
		requests: newRequests(),
	}
	s.loadNotes()
	return s
}

// Start lets the site serve until ctx ends. The catalog's log must have been replayed before. The returned
// function waits until all fetches have ended.
func (s *Site) Start(ctx context.Context) (wait func()) {
	s.FollowCatalog()
	s.fetches.start(ctx)
	return s.fetches.wait
}

// On reports whether this site fetches on demand: its group has that setting, and its registry is the embedded
// one.
func (s *Site) On() bool {
	on := groupconfig.FetchesOnDemand(s.Node.Catalog().GroupConfigs(), s.Config.Group)
	return on && s.Config.Registry.Type == "embedded"
}

// fetchesOnDemand reports whether the site fetches the images of a repository on demand now. That requires all
// of these:
//
//   - The group keeps only some of the tags.
//   - The catalog is complete, and the group requests the repository from its parent (see Snapshot.Demand).
//   - The site is On.
func (s *Site) fetchesOnDemand(repo string) bool {
	snap := s.Node.Catalog()
	keepsOnlySome := snap.Keep() > 0 || snap.KeepRule() != nil
	isSubscribed := desired.IsComplete(snap) && catalog.MatchScope(snap.Demand(), repo)
	return keepsOnlySome && isSubscribed && s.On()
}

// refusal returns the error that explains to a client why it does not get an image. format must contain one
// %s, for the name of the site. The client may be anonymous, so only fixed texts are used.
func (s *Site) refusal(format string) *registry.Miss {
	return &registry.Miss{Reason: fmt.Sprintf(format, "fanout site "+s.Config.Site)}
}

// temporaryRefusal is like refusal, but marks the error as temporary: a later attempt may succeed.
func (s *Site) temporaryRefusal(format string) *registry.Miss {
	miss := s.refusal(format)
	miss.Temporary = true
	return miss
}

// isTemporary reports whether err is a temporary refusal.
func isTemporary(err error) bool {
	miss, explained := errors.AsType[*registry.Miss](err)
	return explained && miss.Temporary
}

// toRefusal converts the error of a query or a transfer into a refusal for the client, which is a *registry.Miss.
// An error that is already a refusal stays as it is. All others become temporary refusals.
func (s *Site) toRefusal(err error) *registry.Miss {
	if miss, ok := errors.AsType[*registry.Miss](err); ok {
		return miss
	}

	s.Logger.Debug("a pull on demand has failed", "error", err)
	_, stopped := transfer.StopOf(err)
	switch {
	case stopped:
		return s.temporaryRefusal("%s can't fetch the image now, because a budget has stopped its link")
	case transfer.SpoolTooSmall(err):
		return s.temporaryRefusal(reasonNoRoom)
	case s.isCutOff():
		return s.temporaryRefusal(reasonLinkDown)
	}

	// The client gets a fixed text, so only the log has the cause.
	if !errors.Is(err, context.Canceled) {
		s.warnings.Do(func() { s.Logger.Warn("can't fetch an image on demand", "error", err) })
	}
	return s.temporaryRefusal("%s can't fetch the image now, because the sites above it do not send it")
}

// These are formats for refusal that are used in several places.
const (
	reasonLinkDown = "%s does not have the image, and its link to headquarters is down"
	reasonNoRoom   = "%s lacks the space to fetch the image on demand; see limits.spool and its disk"
)

// isDetached reports whether this group is attached to no parent.
func (s *Site) isDetached() bool { return s.Node.Roster().Parent == "" }

// isCutOff reports whether the group can't reach headquarters, because it or a group above it is attached to
// no parent.
func (s *Site) isCutOff() bool { return s.Node.Roster().CutOff != nil || s.isDetached() }

// withFindTimeout returns a context that limits the search for an image.
func (s *Site) withFindTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.isCutOff() {
		return context.WithTimeout(ctx, cutOffTimeout)
	}
	return context.WithTimeout(ctx, findTimeout)
}

// These are the values for the argument isManifest of find.
const (
	wantManifest = true
	wantBlob     = false
)

// Manifest returns a manifest that the embedded registry does not have. registryName is the name of the
// repository in the registry, and reference is a tag or a digest. It implements registry.Missing.
func (s *Site) Manifest(ctx context.Context, registryName, reference string) (registry.Manifest, error) {
	repo, known := s.Names.CatalogName(registryName)
	if !known || !s.fetches.isRunning() {
		return registry.Manifest{}, registry.ErrNotFound
	}

	ctx, cancel := s.withFindTimeout(ctx)
	defer cancel()
	if oci.IsDigestTag(reference) {
		return s.serveAttachment(ctx, repo, reference)
	}

	m, err := s.serveManifest(ctx, repo, reference)
	if err != nil {
		s.countMiss(imageName{repo: repo, reference: reference})
		s.countFailure(err)
		s.prioritizeDelivery(repo, reference)
	}
	return m, err
}

// serveManifest finds and reads a manifest. It refuses the manifest if there is no space for its blobs, so
// that the pull fails before it fetches any layer.
func (s *Site) serveManifest(ctx context.Context, repo, reference string) (registry.Manifest, error) {
	found, err := s.find(ctx, repo, reference, wantManifest)
	if err != nil {
		return registry.Manifest{}, err
	}

	m, err := s.readManifest(ctx, found.request)
	if err != nil {
		return m, s.toRefusal(err)
	}

	parsed, _ := registry.ParseManifest(m) // This can't fail, since find has already parsed it.
	if !s.hasSpaceFor(ctx, repo, parsed.Blobs) {
		return m, s.temporaryRefusal(reasonNoRoom)
	}
	return m, nil
}

// serveAttachment answers the request for a tag that is derived from the digest of an image, the subject. Such
// a tag is either one of cosign's tags for signatures, or the fallback tag under which an index lists the
// referrers.
//
// Clients try these tags for every image. For an image that the group keeps, they must get a plain "not
// found", even while the link is down.
func (s *Site) serveAttachment(ctx context.Context, repo, tag string) (registry.Manifest, error) {
	fallbackSubject, isFallbackTag := oci.IsFallbackTag(tag)
	subject := cmp.Or(fallbackSubject, catalog.SignedDigest(tag))
	if subject == "" || !s.fetchesOnDemand(repo) || s.isKept(repo, subject) {
		return registry.Manifest{}, registry.ErrNotFound
	}

	// The subject must be an image that the client may get on demand.
	found, err := s.find(ctx, repo, subject, wantManifest)
	// After a temporary error, the site can't tell whether the image is signed, so the client must try again.
	// That does not apply to an image that the registry has itself. The search may have used up the time of ctx,
	// so the check for that runs without its deadline.
	if isTemporary(err) && !s.isManifestInRegistry(context.WithoutCancel(ctx), repo, subject) {
		return registry.Manifest{}, err
	}
	if err != nil {
		return registry.Manifest{}, registry.ErrNotFound
	}

	if isFallbackTag {
		return s.buildReferrersIndex(ctx, subject, found.projected)
	}
	// A cosign tag has a record of its own, like any other tag.
	return s.serveManifest(ctx, repo, tag)
}

// buildReferrersIndex returns the index that lists the referrers of an image, such as its signatures. record is
// the record of the image, as it applies to this group.
func (s *Site) buildReferrersIndex(ctx context.Context, subject string, record *catalogv1.Record) (registry.Manifest, error) {
	var referrers []registry.Manifest
	for _, referrer := range record.GetReferrers() {
		m, err := s.readManifest(ctx, requestFor(record, referrer.GetDigest(), referrer.GetDigest()))
		if err != nil {
			return m, s.toRefusal(err)
		}
		referrers = append(referrers, m)
	}
	return registry.ReferrersIndex(subject, referrers)
}

// isManifestInRegistry reports whether the registry has a manifest. It may have one that no kept record points
// to, such as the manifest of one platform, or a manifest that was pushed here.
func (s *Site) isManifestInRegistry(ctx context.Context, repo, digest string) bool {
	_, err := s.Content.Local.Registry.Resolve(ctx, repo, digest)
	return err == nil
}

// isKept reports whether the group keeps a record that contains an image, either as its target or as a staged
// image. The images of kept records are delivered, and not fetched on demand.
func (s *Site) isKept(repo, digest string) bool {
	records := slices.Collect(s.Node.Catalog().Repository(repo))
	return slices.ContainsFunc(records, func(rec *catalogv1.Record) bool {
		return desired.HasContent(rec, digest) && s.Desired.Keeps(catalog.RefOf(rec))
	})
}

// Blob opens a blob that the embedded registry does not have in a repository. registryName is the name of the
// repository in the registry. The blob can be read while it is still arriving. It implements registry.Missing.
func (s *Site) Blob(ctx context.Context, registryName, digest string) (io.ReadSeekCloser, error) {
	repo, known := s.Names.CatalogName(registryName)
	if !known || !s.fetches.isRunning() {
		return nil, registry.ErrNotFound
	}

	findCtx, cancel := s.withFindTimeout(ctx)
	defer cancel()
	found, err := s.find(findCtx, repo, digest, wantBlob)
	if err != nil {
		s.countFailure(err)
		return nil, err
	}

	// The metric tells a blob that is already here from one that must be fetched first. So it is determined
	// before the fetch starts. Unlike countMiss, resultMiss does not mean that the pull has failed.
	result := resultMiss
	if s.isLocal(ctx, found.request) {
		result = resultHit
	}
	blob, err := s.openReader(ctx, found)
	if err != nil {
		refusal := s.toRefusal(err)
		s.countMiss(imageName{repo: repo, reference: found.projected.GetTag()})
		s.countFailure(refusal)
		return nil, refusal
	}

	s.requests.WithLabelValues(result).Inc()
	s.cacheSharedLayers(found)
	return blob, nil
}
