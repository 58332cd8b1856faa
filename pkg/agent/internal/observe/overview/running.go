package overview

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/time/rate"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxRunningReplies limits the number of cached replies. A board has one for each image and group.
const maxRunningReplies = 200_000

// runningAt asks the groups of the given sites which images of a ref's repository run in their clusters. It
// leaves out the groups that have no clusters. watch means that the user's request is repeated all the time, so
// cached replies are used for longer.
func (o *Overview) runningAt(
	ctx context.Context, sites []*adminv1.SiteRef, ref catalog.Ref, rec *catalogv1.Record, watch bool,
) (groups []*adminv1.GroupRunning) {
	// A group has clusters, or is reachable, if that is true of any of its sites.
	hasClusters := map[string]bool{}
	reachable := map[string]bool{}
	for _, h := range o.Node.Health().Sites {
		if h.GetHasClusters() {
			hasClusters[h.GetGroup()] = true
		}
		if !IsSilent(h) {
			reachable[h.GetGroup()] = true
		}
	}

	var questions []runningQuestion
	for _, group := range groupsOfSites(sites) {
		// A group must not learn the names of images to which it does not subscribe.
		if !hasClusters[group] || !o.Subscribes(group, ref.Repository) {
			continue
		}
		groups = append(groups, &adminv1.GroupRunning{Group: group})
		if reachable[group] {
			questions = append(questions, runningQuestion{group: group, ref: ref, digest: catalog.ShownBy(rec, group)})
		}
	}

	replies := o.running.get(ctx, questions, watch)
	versions := o.Versions()
	for _, g := range groups {
		reply, asked := replies[g.GetGroup()]
		if !asked {
			reply.failure = reasons.GroupUnreachable().GetText()
		}
		g.Running = reply.details
		g.Error = reply.failure

		g.Versions = map[string]string{}
		for _, r := range reply.details {
			if version := versions.Of(catalog.Ref{Repository: ref.Repository}, r.GetDigest()); version != "" {
				g.Versions[r.GetDigest()] = version
			}
		}
	}
	return groups
}

// groupsOfSites returns the group of each site, but each group only once.
func groupsOfSites(sites []*adminv1.SiteRef) (groups []string) {
	seen := map[string]bool{}
	for _, s := range sites {
		if !seen[s.GetGroup()] {
			seen[s.GetGroup()] = true
			groups = append(groups, s.GetGroup())
		}
	}
	return groups
}

// runningQuestion asks a group which images of a ref's repository run in its clusters. digest is the image
// that the group should serve for the ref.
type runningQuestion struct {
	group  string
	ref    catalog.Ref
	digest string
}

// runningReply is the answer of a group. If the group gave no answer, the field failure says why.
type runningReply struct {
	at      time.Time
	details []*catalogv1.Running
	failure string
}

// maxAge returns how long a cached reply can be used. A request that watches uses it for longer, but asks
// again sooner while the group is still deploying the image.
func (r runningReply) maxAge(q runningQuestion, watch bool) time.Duration {
	isDeploying := func(detail *catalogv1.Running) bool {
		return detail.GetState() != running.Healthy || detail.GetDigest() != q.digest
	}

	switch {
	case !watch:
		return time.Second
	case slices.ContainsFunc(r.details, isDeploying):
		return 10 * time.Second
	}
	return 30 * time.Second
}

// askRunning sends a request to the group that it names.
type askRunning func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)

// runningPoll asks groups which images their clusters run, and caches the replies for a short time. It uses
// the same rate limit and timeouts as servedCache.
type runningPoll struct {
	ask     askRunning
	limiter *rate.Limiter
	poller  route.Poller
	replies lru.Cache[runningQuestion, runningReply]

	background backgroundRequests
}

func newRunningPoll(ask askRunning) *runningPoll {
	return &runningPoll{
		ask:     ask,
		limiter: rate.NewLimiter(maxAsksPerSecond, maxAskBurst),
		replies: lru.New[runningQuestion, runningReply](maxRunningReplies),

		background: backgroundRequests{byGroup: map[string]chan struct{}{}},
	}
}

// get returns a reply for each question, by group. It asks only the groups for which no recent reply is
// cached.
func (p *runningPoll) get(ctx context.Context, questions []runningQuestion, watch bool) map[string]runningReply {
	replies := map[string]runningReply{}
	var toAsk []runningQuestion
	var groups []string
	for _, q := range questions {
		cached, ok := p.replies.Get(q)
		switch {
		case ok && time.Since(cached.at) < cached.maxAge(q, watch):
			replies[q.group] = cached
		case !p.limiter.Allow():
			replies[q.group] = runningReply{failure: reasons.TooManyQuestions().GetText()}
		default:
			toAsk = append(toAsk, q)
			groups = append(groups, q.group)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, servedTimeout)
	defer cancel()
	answers := route.Poll(ctx, &p.poller, groups, siteTimeout, func(ctx context.Context, i int) (runningReply, error) {
		replies, err := p.askGroup(ctx, toAsk[i:i+1])
		return replies[0], err
	})
	for i, a := range answers {
		if !a.Done { // Poll has not waited for this group
			a.Value.failure = reasons.GroupLate().GetText()
		}
		replies[groups[i]] = a.Value
	}
	return replies
}

// askGroup sends questions to one group. It returns a reply for each, also after an error, and caches these.
func (p *runningPoll) askGroup(ctx context.Context, questions []runningQuestion) ([]runningReply, error) {
	req := &adminv1.RunningRequest{Group: questions[0].group, Details: true}
	for _, q := range questions {
		req.Subjects = append(req.Subjects, &adminv1.RunningSubject{Repository: q.ref.Repository, Tag: q.ref.Tag, Digest: q.digest})
	}
	answer, err := p.ask(ctx, req)

	replies := make([]runningReply, len(questions))
	for i, q := range questions {
		replies[i].at = time.Now()
		switch {
		case err == nil:
			replies[i].details = answer.GetResults()[i].GetDetails()
		case ctx.Err() != nil:
			replies[i].failure = reasons.GroupLate().GetText()
		default:
			replies[i].failure = wording.Of(err)
		}

		// If the caller has canceled the request, the failure is not the group's, so it is not cached.
		if !errors.Is(ctx.Err(), context.Canceled) {
			p.replies.Add(q, replies[i])
		}
	}
	return replies, err
}
