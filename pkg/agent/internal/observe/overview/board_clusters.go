package overview

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file adds to the board what the clusters run.

const (
	// A board has many images, and may stay open all day, on metered links. So a caller that polls uses a reply for
	// settledReplyAge if the clusters ran the right image. All other replies are used for changingReplyAge.
	settledReplyAge  = 2 * time.Minute
	changingReplyAge = 15 * time.Second

	// backgroundTimeout limits a request that no caller waits for. It is enough for a slow link.
	backgroundTimeout = 30 * time.Second
	// maxReplyAge is the age at which a reply no longer counts. Only the reply from an earlier visit gets that old.
	maxReplyAge = settledReplyAge + backgroundTimeout
)

// clusterReplies has the recent replies of each group that can be asked about its clusters.
type clusterReplies map[string]map[runningQuestion]runningReply

// addQuestions collects what the group must be asked about its clusters.
func (g *boardGroup) addQuestions(rows []*boardRow) {
	g.refsOf = map[string][]catalog.Ref{}
	for _, row := range rows {
		for _, image := range row.wanted[g.path] {
			// Products may share an image.
			if !slices.Contains(g.refsOf[image.digest], image.ref) {
				g.refsOf[image.digest] = append(g.refsOf[image.digest], image.ref)
				g.questions = append(g.questions, g.questionAbout(image))
			}
		}
	}
}

func (g *boardGroup) questionAbout(image taggedImage) runningQuestion {
	return runningQuestion{group: g.path, ref: image.ref, digest: image.digest}
}

// askClusters returns the current replies of the groups, and asks again for those that are too old. A caller that
// polls does not wait for that.
func (o *Overview) askClusters(ctx context.Context, groups []*boardGroup, isPolling bool) clusterReplies {
	if o.Router.WhyNoLeader() != "" {
		return nil
	}
	groups = slices.DeleteFunc(slices.Clone(groups), func(g *boardGroup) bool { return !g.hasClusters || !g.isReachable })

	var requests []<-chan struct{}
	for _, g := range groups {
		if done := o.running.refreshInBackground(ctx, g, isPolling); done != nil {
			requests = append(requests, done)
		}
	}
	if !isPolling {
		awaitAll(ctx, requests, servedTimeout)
	}

	result := clusterReplies{}
	for _, g := range groups {
		replies := make(map[runningQuestion]runningReply, len(g.questions))
		for _, q := range g.questions {
			reply, ok := o.running.replies.Get(q)
			switch {
			case ok && time.Since(reply.at) < maxReplyAge:
				replies[q] = reply
			case !isPolling:
				replies[q] = runningReply{failure: reasons.GroupLate().GetText()}
			}
		}
		result[g.path] = replies
	}
	return result
}

// awaitAll waits until all channels are closed, but not for longer than timeout.
func awaitAll(ctx context.Context, channels []<-chan struct{}, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for _, done := range channels {
		select {
		case <-done:
		case <-ctx.Done():
			return
		}
	}
}

// backgroundRequests has the groups that are being asked in the background, each with a channel that is closed at the
// end of its request.
type backgroundRequests struct {
	mu      sync.Mutex
	byGroup map[string]chan struct{}
}

// refreshInBackground sends those questions to a group whose replies are too old for the board. All callers share
// one request for each group. The result is closed when that request ends, and is nil if there is none.
func (p *runningPoll) refreshInBackground(ctx context.Context, g *boardGroup, isPolling bool) <-chan struct{} {
	toAsk := slices.DeleteFunc(slices.Clone(g.questions), func(q runningQuestion) bool {
		reply, ok := p.replies.Get(q)
		return ok && time.Since(reply.at) < g.maxAgeOf(reply, isPolling)
	})
	if len(toAsk) == 0 {
		return nil
	}

	p.background.mu.Lock()
	defer p.background.mu.Unlock()
	if done, ok := p.background.byGroup[g.path]; ok {
		return done
	}
	if !p.limiter.Allow() {
		return nil
	}

	done := make(chan struct{})
	p.background.byGroup[g.path] = done
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), backgroundTimeout)
		defer cancel()
		for batch := range slices.Chunk(toAsk, clusters.MaxSubjects) {
			_, _ = p.askGroup(ctx, batch) // It caches a failure, too.
		}

		p.background.mu.Lock()
		defer p.background.mu.Unlock()
		delete(p.background.byGroup, g.path)
		close(done)
	}()
	return done
}

// maxAgeOf returns after which time the group is asked again.
func (g *boardGroup) maxAgeOf(reply runningReply, isPolling bool) time.Duration {
	if !isPolling || reply.failure != "" {
		return changingReplyAge
	}
	for _, detail := range reply.details {
		isWanted := len(g.refsOf[detail.GetDigest()]) > 0
		isSettled := detail.GetEnded() || (isWanted && detail.GetState() == running.Healthy)
		if !isSettled {
			return changingReplyAge
		}
	}
	return settledReplyAge
}

// describeGroup returns a group of the board, with the age of its replies or the reason why it has none.
func (c clusterReplies) describeGroup(g *boardGroup) *adminv1.BoardGroup {
	group := &adminv1.BoardGroup{Group: g.path, Sites: g.sites, HasClusters: len(g.questions) > 0}
	replies, isAsked := c[g.path]
	if group.HasClusters && !isAsked {
		group.Error = reasons.GroupUnreachable().GetText()
	}

	oldest := time.Now()
	for _, q := range g.questions {
		reply, ok := replies[q]
		group.Error = cmp.Or(group.Error, reply.failure)
		if ok && reply.at.Before(oldest) {
			oldest = reply.at
		}
	}
	if len(replies) > 0 && group.Error == "" {
		group.ClustersAsOf = timestamppb.New(oldest)
	}
	return group
}

// findings returns the clusters of the groups at which an application is not as it should be.
func (c clusterReplies) findings(row *boardRow, groups []*boardGroup) (found []*adminv1.BoardCluster) {
	for _, g := range groups {
		replies := c[g.path]
		if len(replies) == 0 {
			continue // describeGroup says so, once for all applications.
		}

		for _, image := range row.wanted[g.path] {
			reply, ok := replies[g.questionAbout(image)]
			if !ok {
				found = appendFinding(found, &adminv1.BoardCluster{Group: g.path, State: running.Unknown})
			}

			for _, detail := range reply.details {
				if g.isFinding(image, detail) {
					found = appendFinding(found, &adminv1.BoardCluster{
						Group:   g.path,
						Cluster: detail.GetCluster(),
						Version: row.nameOf(detail.GetDigest()),
						State:   detail.GetState(),
					})
				}
			}
		}
	}
	return found
}

// isFinding reports whether something that a cluster has of the repository of a wanted image is wrong.
func (g *boardGroup) isFinding(wanted taggedImage, detail *catalogv1.Running) bool {
	switch {
	case detail.GetDigest() == wanted.digest:
		return detail.GetState() != running.Healthy && detail.GetState() != running.Starting
	case detail.GetEnded():
		return false
	case slices.Contains(detail.GetTags(), wanted.ref.Tag):
		return true
	}

	// The image may be right for another tag of the repository, such as canary, which has its own row. A workload can
	// follow a channel without naming it, if Flux or Argo CD pins its digest.
	belongsTo := func(other catalog.Ref) bool {
		mayBeFollowed := slices.Contains(detail.GetTags(), other.Tag) || isChannel(other.Tag, false /* hasBetterVersion */)
		return other.Repository == wanted.ref.Repository && mayBeFollowed
	}
	return !slices.ContainsFunc(g.refsOf[detail.GetDigest()], belongsTo)
}

// appendFinding appends a finding, unless another image of the same product has led to an equal one.
func appendFinding(list []*adminv1.BoardCluster, finding *adminv1.BoardCluster) []*adminv1.BoardCluster {
	for _, other := range slices.Backward(list) {
		if other.GetGroup() != finding.GetGroup() {
			break
		}
		isSameVersion := other.GetCluster() == finding.GetCluster() && other.GetVersion() == finding.GetVersion()
		if isSameVersion && other.GetState() == finding.GetState() {
			return list
		}
	}
	return append(list, finding)
}
