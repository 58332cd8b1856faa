package overview

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
)

// This file adds to the board what the clusters run.

const (
	// A board has many images, and may stay open all day, on metered links. So a caller that polls uses a reply for
	// settledReplyAge if the clusters ran the right image. All other replies are used for changingReplyAge.
	settledReplyAge  = 2 * time.Minute
	changingReplyAge = 15 * time.Second

	// backgroundTimeout limits a request that no caller waits for. It is enough for a slow link.
	backgroundTimeout = 30 * time.Second
)

// clusterReplies has what some groups have answered about their clusters.
type clusterReplies struct {
	// questions has the images that each group should serve, for all applications.
	questions map[string][]runningQuestion
	replies   map[runningQuestion]runningReply
}

// askClusters returns the current replies of the groups, and asks again for those that are too old. A caller that
// polls does not wait for that.
func (o *Overview) askClusters(ctx context.Context, rows []*boardRow, groups []*boardGroup, isPolling bool) clusterReplies {
	result := clusterReplies{questions: map[string][]runningQuestion{}, replies: map[runningQuestion]runningReply{}}
	hasLeader := o.Router.WhyNoLeader() == ""

	var requests []<-chan struct{}
	for _, g := range groups {
		if !g.hasClusters || !g.isReachable || !hasLeader {
			continue
		}

		questions := []runningQuestion{}
		for _, row := range rows {
			for _, image := range row.wanted[g.path] {
				questions = append(questions, runningQuestion{group: g.path, ref: image.ref, digest: image.digest})
			}
		}
		result.questions[g.path] = questions
		if done := o.running.refreshInBackground(ctx, questions, isPolling); done != nil {
			requests = append(requests, done)
		}
	}

	if !isPolling {
		awaitAll(ctx, requests, servedTimeout)
	}

	for _, questions := range result.questions {
		for _, q := range questions {
			reply, ok := o.running.replies.Get(q)
			switch {
			case ok:
				result.replies[q] = reply
			case !isPolling:
				result.replies[q] = runningReply{failure: reasons.GroupLate().GetText()}
			}
		}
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

// refreshInBackground sends those questions to one group whose replies are too old for the board. All callers share
// one request for each group. The result is closed when that request ends, and is nil if there is none.
func (p *runningPoll) refreshInBackground(ctx context.Context, questions []runningQuestion, isPolling bool) <-chan struct{} {
	toAsk := slices.DeleteFunc(slices.Clone(questions), func(q runningQuestion) bool {
		reply, ok := p.replies.Get(q)
		return ok && time.Since(reply.at) < reply.maxAgeOnBoard(questions, isPolling)
	})
	if len(toAsk) == 0 {
		return nil
	}
	group := toAsk[0].group

	p.background.mu.Lock()
	defer p.background.mu.Unlock()
	if done, ok := p.background.byGroup[group]; ok {
		return done
	}
	if !p.limiter.Allow() {
		return nil
	}

	done := make(chan struct{})
	p.background.byGroup[group] = done
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), backgroundTimeout)
		defer cancel()
		for batch := range slices.Chunk(toAsk, clusters.MaxSubjects) {
			_, _ = p.askGroup(ctx, batch) // It caches a failure, too.
		}

		p.background.mu.Lock()
		defer p.background.mu.Unlock()
		delete(p.background.byGroup, group)
		close(done)
	}()
	return done
}

// maxAgeOnBoard returns how long the board uses a reply. questions has all images that the group should serve.
func (r runningReply) maxAgeOnBoard(questions []runningQuestion, isPolling bool) time.Duration {
	if !isPolling || r.failure != "" {
		return changingReplyAge
	}
	for _, detail := range r.details {
		if detail.GetState() != running.Healthy || !isAmong(detail.GetDigest(), questions) {
			return changingReplyAge
		}
	}
	return settledReplyAge
}

// isAmong reports whether some question is about an image.
func isAmong(digest string, questions []runningQuestion) bool {
	return slices.ContainsFunc(questions, func(q runningQuestion) bool { return q.digest == digest })
}

// describeGroup returns a group of the board, with the age of its replies or the reason why it has none.
func (c clusterReplies) describeGroup(g *boardGroup) *adminv1.BoardGroup {
	group := &adminv1.BoardGroup{Group: g.path, Sites: g.sites}
	questions, isAsked := c.questions[g.path]
	if g.hasClusters && !isAsked {
		group.HasClusters = true
		group.Error = reasons.GroupUnreachable().GetText()
	}
	if len(questions) == 0 {
		return group
	}
	group.HasClusters = true

	oldest := time.Now()
	isComplete := true
	for _, q := range questions {
		reply, ok := c.replies[q]
		isComplete = isComplete && ok
		group.Error = cmp.Or(group.Error, reply.failure)
		if reply.at.Before(oldest) {
			oldest = reply.at
		}
	}
	if isComplete && group.Error == "" {
		group.ClustersAsOf = timestamppb.New(oldest)
	}
	return group
}

// findings returns the clusters of the groups at which an application is not as it should be.
func (c clusterReplies) findings(row *boardRow, groups []*boardGroup) (found []*adminv1.BoardCluster) {
	for _, g := range groups {
		for _, image := range row.wanted[g.path] {
			reply := c.replies[runningQuestion{group: g.path, ref: image.ref, digest: image.digest}]
			for _, detail := range reply.details {
				// Another tag of the repository, such as canary, has its own row.
				isRightImage := detail.GetDigest() == image.digest
				isOtherApplication := !isRightImage && isAmong(detail.GetDigest(), c.questions[g.path])
				isWell := detail.GetState() == running.Healthy || detail.GetState() == running.Starting
				if isOtherApplication || (isRightImage && isWell) {
					continue
				}

				found = appendFinding(found, &adminv1.BoardCluster{
					Group:   g.path,
					Cluster: detail.GetCluster(),
					Version: row.nameOf(detail.GetDigest()),
					State:   detail.GetState(),
				})
			}
		}
	}
	return found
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
