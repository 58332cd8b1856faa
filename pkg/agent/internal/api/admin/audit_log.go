package admin

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// callsTimeout limits the request for the audit log of another member.
const callsTimeout = 8 * time.Second

// Calls streams the entries of the group's audit log, oldest first. Each member logs only the calls that it
// received, so the logs of all connected members are merged, unless the request asks only for this one. A
// member that does not answer is represented by an entry with the field Missing.
func (s *AccessHandlers) Calls(
	req *adminv1.CallsRequest, stream grpc.ServerStreamingServer[adminv1.CallsResponse],
) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}

	all, err := s.ownCalls(req)
	if err != nil {
		return err
	}
	if !req.GetHere() {
		all = append(all, s.otherMembersCalls(stream.Context(), actor, req)...)
	}

	slices.SortStableFunc(all, func(a, b *adminv1.CallsResponse) int {
		return a.GetTime().AsTime().Compare(b.GetTime().AsTime())
	})
	for _, c := range all {
		if err := stream.Send(c); err != nil {
			return err
		}
	}
	return nil
}

// ownCalls returns the entries of this member's audit log that match the time, the user and the ref of a
// request. If reading the log fails, it returns the error together with any entries that were read.
func (s *AccessHandlers) ownCalls(req *adminv1.CallsRequest) ([]*adminv1.CallsResponse, error) {
	var since time.Time
	if req.GetSince() != nil {
		since = req.GetSince().AsTime()
	}
	list, err := s.CallLog.Calls(since, func(c calls.Call) bool { return callMatches(c, req) })

	out := make([]*adminv1.CallsResponse, 0, len(list))
	for _, c := range list {
		out = append(out, &adminv1.CallsResponse{
			Time:     timestamppb.New(c.At),
			Site:     s.Config.Site,
			User:     c.User,
			Identity: c.Identity,
			Action:   c.Action,
			Subjects: c.Subjects,
			From:     c.From,
			Result:   c.Result,
			Message:  c.Message,
		})
	}
	return out, err
}

// callMatches reports whether a logged call has the user and the ref that a request asks for. An empty user or
// ref matches every call.
func callMatches(c calls.Call, req *adminv1.CallsRequest) bool {
	if req.GetUser() != "" && req.GetUser() != c.User {
		return false
	}
	if req.GetRef() == "" {
		return true
	}
	return slices.ContainsFunc(c.Subjects, func(subject string) bool { return callSubjectMatches(subject, req.GetRef()) })
}

// callSubjectMatches reports whether a logged call concerns ref. subject is what the call acted on, in the form
// REPOSITORY[:TAG][@DIGEST]. Its repository may be a pattern, and its digest is ignored.
func callSubjectMatches(subject, ref string) bool {
	subjectRef, _, _ := strings.Cut(subject, "@")
	if subjectRef == ref {
		return true
	}

	repository, tag, _ := strings.Cut(subjectRef, ":")
	wantedRepository, wantedTag, _ := strings.Cut(ref, ":")
	if !catalog.MatchPatterns([]string{repository}, nil /* exclude */, wantedRepository) {
		return false
	}

	switch {
	case wantedTag == "":
		return true // ref asks for the whole repository.
	case tag == "":
		// Only a pattern covers all tags: "shop/web:1.4" matches the subject "shop/*", but not "shop/web".
		return plan.IsPattern(repository)
	}
	return tag == wantedTag
}

// otherMembersCalls asks all other connected members concurrently for their matching entries. For each member
// that fails, it adds an entry with the field Missing.
func (s *AccessHandlers) otherMembersCalls(
	ctx context.Context, actor string, req *adminv1.CallsRequest,
) (all []*adminv1.CallsResponse) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range s.otherMembers() {
		wg.Go(func() {
			list, err := s.memberCalls(ctx, m.Addr, actor, req)
			if err != nil {
				list = append(list, &adminv1.CallsResponse{Site: m.Site, Missing: true, Message: wording.Of(err)})
			}

			mu.Lock()
			defer mu.Unlock()
			all = append(all, list...)
		})
	}
	wg.Wait()
	return all
}

// memberCalls returns the matching entries in the audit log of the member at the address addr. If the stream
// fails, it returns the entries received so far together with the error.
func (s *AccessHandlers) memberCalls(
	ctx context.Context, addr, actor string, req *adminv1.CallsRequest,
) (out []*adminv1.CallsResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, callsTimeout)
	defer cancel()

	// Here keeps the member from asking the other members in turn.
	forwarded := &adminv1.CallsRequest{Since: req.GetSince(), User: req.GetUser(), Ref: req.GetRef(), Here: true}
	stream, openErr := s.Router.Member(ctx, addr).Calls(peers.OnBehalf(ctx, actor), forwarded)
	// Relay returns openErr if it is not nil. Otherwise it passes each message to the function.
	err = route.Relay(stream, openErr, func(c *adminv1.CallsResponse) error {
		out = append(out, c)
		return nil
	})
	return out, err
}
