package clusters

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Retire forgets a cluster, so that no wave waits for it. Its next report would bring it back.
func (r *Reports) Retire(ctx context.Context, name, actor string) error {
	if err := r.storeLock.Lock(ctx); err != nil {
		return err
	}
	defer r.storeLock.Unlock()

	var known []string
	for _, c := range r.Node.Catalog().Clusters() {
		known = append(known, c.GetName())
	}
	if len(known) == 0 {
		return status.Errorf(codes.NotFound, "group %s has no clusters: ask the agent to which %.80q has reported",
			r.Config.Group, name)
	}
	if !slices.Contains(known, name) {
		return status.Errorf(codes.NotFound, "group %s has no cluster %.80q, only %s",
			r.Config.Group, name, strings.Join(known, ", "))
	}

	return r.forget(ctx, actor, name)
}

// forget removes a cluster and its last report. r.storeLock must be held.
func (r *Reports) forget(ctx context.Context, actor, name string) error {
	note := &catalogv1.NoteCluster{Cluster: &catalogv1.Cluster{Name: name}, Forget: true}
	if err := r.commitCluster(ctx, actor, note); err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.lastReports, name)
	r.wakeWaiters()
	return nil
}

// Repositories returns the sorted names of the repositories whose images run at a cluster.
func (r *Reports) Repositories(cluster string) (names []string) {
	for _, c := range r.Node.Catalog().Clusters() {
		if c.GetName() != cluster {
			continue
		}
		for _, im := range c.GetImages() {
			names = append(names, im.GetRepository())
		}
	}
	// The images of a cluster are stored sorted by repository, so Compact removes all duplicates.
	return slices.Compact(names)
}
