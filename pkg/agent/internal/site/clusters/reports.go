// Package clusters collects, at the leader of a group, the reports about which images run at the group's
// clusters. It also answers the groups above when they ask for the state of an image. The rules are in
// internal/rules/running.
package clusters

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// storeInterval is how often a cluster's report is written to the raft log although it has not changed.
const storeInterval = 6 * time.Hour

// Reports keeps the last report of each cluster in memory while this agent leads its group. The catalog stores
// only a summary of each report, which survives a change of the leader.
type Reports struct {
	Config *config.Config
	Env    *env.Env
	// Identity signs and verifies answers. It is nil without TLS.
	Identity *identity.Source
	Node     *member.Member
	Router   *route.Router
	Store    naming.Store
	Names    *naming.Names
	// RegistryFailedAt returns when this site's registry last failed a check, by the monotonic clock.
	RegistryFailedAt func() time.Time

	// storeLock ensures that no cluster is forgotten while its report is being stored. It also guards overdueSince.
	storeLock wait.Lock
	// overdueSince has the time at which ForgetSilent first found each stored report too old, by the monotonic
	// clock.
	overdueSince map[overdueKey]time.Time

	// mu guards the fields below.
	mu sync.Mutex
	// lastReports has the last report of each cluster, by the cluster's name.
	lastReports map[string]report
	// changed is closed when the reports change. It is nil if nobody waits for that.
	changed chan struct{}
	// lastOutage is when a report with a failed pull last arrived while a registry of the group was down, by
	// the monotonic clock.
	lastOutage time.Time
}

// report is the state that one cluster has reported.
type report struct {
	images, workloads []running.Image
	// catalog is the catalog at the time when the report arrived.
	catalog *catalog.Snapshot
	// term is the raft term in which the report arrived. The report counts only in that term, since another
	// leader may receive a newer report afterwards.
	term uint64
	// expires is when the report stops counting, by the monotonic clock.
	expires time.Time
}

// Take accepts a report of a cluster, which replaces the cluster's last report. It fails unless this member is
// the leader.
func (r *Reports) Take(ctx context.Context, req *adminv1.ReportClusterRequest, actor string) error {
	received, err := readReport(req)
	if err != nil {
		return err
	}
	if !r.Node.IsRoot() {
		return status.Errorf(codes.Unavailable, "group %s has no leader now: repeat the report", r.Config.Group)
	}
	snap := r.Node.Catalog()
	if snap.Level() < feature.Clusters {
		return status.Errorf(codes.FailedPrecondition, "group %s takes no reports yet: upgrade all its agents", r.Config.Group)
	}

	received.catalog = snap
	r.excuseFailedPulls(received)
	if err := r.store(ctx, req.GetCluster(), received, actor); err != nil {
		return err
	}
	received.term = r.Node.Term()

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lastReports == nil {
		r.lastReports = map[string]report{}
	}
	r.dropExpired(received.term)
	r.lastReports[req.GetCluster()] = received
	r.wakeWaiters()
	return nil
}

// wakeWaiters wakes the requests that are waiting for a change of the reports. r.mu must be held.
func (r *Reports) wakeWaiters() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// readReport validates a request and converts it to a report.
func readReport(req *adminv1.ReportClusterRequest) (report, error) {
	if err := running.CheckCluster(req.GetCluster()); err != nil {
		return report{}, status.Error(codes.InvalidArgument, err.Error())
	}
	ttl := cmp.Or(req.GetTtl().AsDuration(), running.DefaultTTL)
	if ttl < 0 || ttl > running.MaxTTL {
		return report{}, status.Errorf(codes.InvalidArgument,
			"a report can't count for %v: choose up to an hour, and repeat it", ttl)
	}

	images, err := readEntries(req.GetCluster(), req.GetImages(), running.MaxImages)
	if err != nil {
		return report{}, err
	}
	workloads, err := readEntries(req.GetCluster(), req.GetWorkloads(), running.MaxWorkloads)
	return report{images: images, workloads: workloads, expires: time.Now().Add(ttl)}, err
}

// readEntries validates and converts the images or workloads of a report. It refuses more than limit entries.
func readEntries(cluster string, entries []*adminv1.ReportedImage, limit int) (images []running.Image, _ error) {
	if len(entries) > limit {
		return nil, status.Errorf(codes.InvalidArgument, "cluster %s reports %d images, and the limit is %d: "+
			"report parts of it under several names", cluster, len(entries), limit)
	}

	for _, reported := range entries {
		im, err := running.ReadImage(reported)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		images = append(images, im)
	}
	return images, nil
}

// store writes the images and workloads of a report to the raft log, unless the same ones were written within
// storeInterval. Even if it writes nothing, it changes the entries of received: see rememberWorkloads.
func (r *Reports) store(ctx context.Context, name string, received report, actor string) error {
	now := r.Env.Believed()
	next := &catalogv1.Cluster{Name: name, ReportedAt: timestamppb.New(now), Images: r.distinctImages(received)}

	if err := r.storeLock.Lock(ctx); err != nil {
		return err
	}
	defer r.storeLock.Unlock()

	stored := r.storedCluster(name)
	workloads := rememberWorkloads(stored, received)
	if received.catalog.Level() >= feature.Workloads { // The catalog stores workloads only from this level on.
		next.Workloads = workloads
	}

	isRecent := now.Sub(stored.GetReportedAt().AsTime()).Abs() < storeInterval
	sameImages := slices.EqualFunc(stored.GetImages(), next.Images, sameImage)
	sameWorkloads := slices.EqualFunc(stored.GetWorkloads(), next.Workloads, running.SameWorkload)
	if isRecent && sameImages && sameWorkloads {
		return nil
	}
	return r.commitCluster(ctx, actor, &catalogv1.NoteCluster{Cluster: next})
}

// distinctImages returns the images of a report whose digest is known, sorted and without duplicates. An entry
// without a digest, such as a volume that names only a tag, counts as the image of its tag.
func (r *Reports) distinctImages(received report) (images []*catalogv1.ClusterImage) {
	for _, im := range received.images {
		digest := cmp.Or(im.Digest, r.servedDigest(received.catalog, im.Repository, im.Tag))
		if digest != "" {
			images = append(images, &catalogv1.ClusterImage{Repository: im.Repository, Digest: digest})
		}
	}
	slices.SortFunc(images, compareImages)
	return slices.CompactFunc(images, sameImage)
}

// storedCluster returns the catalog's summary of a cluster, or nil.
func (r *Reports) storedCluster(name string) (stored *catalogv1.Cluster) {
	for _, c := range r.Node.Catalog().Clusters() {
		if c.GetName() == name {
			stored = c
		}
	}
	return stored
}

// rememberWorkloads returns the workloads to store for a report. It also notes in the report's entries, in
// place, the catalog revision since which each workload has had its image.
func rememberWorkloads(stored *catalogv1.Cluster, received report) []*catalogv1.ClusterWorkload {
	// If the report lists no workloads, its images stand in for them.
	entries := received.workloads
	if len(entries) == 0 {
		entries = received.images
	}
	return running.Remember(stored.GetWorkloads(), entries, received.catalog.Position().GetRevision())
}

// commitCluster commits a change that stores or forgets a cluster in the catalog.
func (r *Reports) commitCluster(ctx context.Context, actor string, note *catalogv1.NoteCluster) error {
	return r.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_NoteCluster{NoteCluster: note}})
}

func compareImages(a, b *catalogv1.ClusterImage) int {
	return cmp.Or(cmp.Compare(a.GetRepository(), b.GetRepository()), cmp.Compare(a.GetDigest(), b.GetDigest()))
}

func sameImage(a, b *catalogv1.ClusterImage) bool { return compareImages(a, b) == 0 }

// dropExpired removes the reports that have expired or are from another raft term. r.mu must be held.
func (r *Reports) dropExpired(term uint64) {
	maps.DeleteFunc(r.lastReports, func(_ string, last report) bool {
		return last.term != term || !time.Now().Before(last.expires)
	})
}

// view is the state of all clusters of the group at one point in time.
type view struct {
	clusters []running.Cluster
	// silent has the names of the clusters that have no current report.
	silent []string
	// changed is closed when the reports change.
	changed <-chan struct{}
	// validFor is the time until the first report expires.
	validFor time.Duration
}

// currentView returns the state of all clusters that are in the catalog.
func (r *Reports) currentView() view {
	snap := r.Node.Catalog()
	term := r.Node.Term()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropExpired(term)
	if r.changed == nil {
		r.changed = make(chan struct{})
	}

	result := view{changed: r.changed, validFor: running.MaxTTL}
	for _, c := range snap.Clusters() {
		last, isCurrent := r.lastReports[c.GetName()]
		if isCurrent {
			result.validFor = min(result.validFor, time.Until(last.expires))
		} else {
			result.silent = append(result.silent, c.GetName())
			last = report{images: unknownImages(c), catalog: snap}
		}

		// A tag in a report means the image that the group served when the report arrived.
		servedDigest := func(repository, tag string) string { return r.servedDigest(last.catalog, repository, tag) }
		result.clusters = append(result.clusters, running.Cluster{
			Name:          c.GetName(),
			Images:        last.images,
			Workloads:     last.workloads,
			CatalogDigest: servedDigest,
		})
	}
	return result
}

// unknownImages returns the images of a silent cluster's last stored report, each with the state Unknown.
func unknownImages(c *catalogv1.Cluster) (images []running.Image) {
	for _, im := range c.GetImages() {
		images = append(images, running.Image{
			Repository: im.GetRepository(),
			Digest:     im.GetDigest(),
			State:      running.Unknown,
			Reason:     running.ReasonSilent,
		})
	}
	return images
}

// servedDigest returns the digest that this group serves under a tag, according to snap.
func (r *Reports) servedDigest(snap *catalog.Snapshot, repository, tag string) string {
	rec, _ := snap.Get(catalog.Ref{Repository: repository, Tag: tag})
	return catalog.ShownBy(rec, r.Config.Group)
}
