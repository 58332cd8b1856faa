package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// listExisting sends the "existing" refs: those that the registries of headquarters had before fanout was
// installed, and that are not published. It sends the refs of this site first, in order. Unless another member
// has forwarded the call, it then sends the refs that only other members have.
func (s *PublishHandlers) listExisting(
	req *adminv1.PublishRequest, actor string, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	if req.GetRef() != "" {
		return status.Error(codes.InvalidArgument,
			"a list of existing images takes patterns of repositories, not a ref")
	}
	patterns := req.GetRepositories()
	for _, p := range patterns {
		if err := pattern.Repositories.Check(p); err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
	}

	// With an outdated catalog, a ref that was just published would be listed again.
	if err := s.Router.Sync(ctx); err != nil {
		return err
	}

	// Several members may have the same ref, but each ref is sent only once.
	sent := map[string]bool{}
	send := func(ref string) error {
		if sent[ref] {
			return nil
		}
		sent[ref] = true
		return stream.Send(&adminv1.PublishResponse{Ref: ref})
	}

	if err := s.listOwnExisting(patterns, send); err != nil {
		return err
	}

	last := &adminv1.PublishResponse{Done: true}
	if !peers.Forwarded(ctx) {
		last.Message = s.listExistingElsewhere(ctx, req, actor, send)
	}
	return stream.Send(last)
}

// listOwnExisting sends this site's existing refs whose repositories match the patterns. Without patterns, it
// sends all of them.
func (s *PublishHandlers) listOwnExisting(patterns []string, send func(ref string) error) error {
	var sendErr error
	readErr := s.History.EachExisting(func(ref catalog.Ref, _ refs.Stored) (more bool) {
		if len(patterns) == 0 || catalog.MatchPatterns(patterns, nil /* exclude */, ref.Repository) {
			sendErr = send(ref.String())
		}
		return sendErr == nil
	})
	return errors.Join(readErr, sendErr)
}

// listExistingElsewhere sends the existing refs of all other members. It returns a message for the user that
// names the members that did not answer, or "" if all answered.
func (s *PublishHandlers) listExistingElsewhere(
	ctx context.Context, req *adminv1.PublishRequest, actor string, send func(ref string) error,
) string {
	var silent []string
	for _, m := range s.otherMembers() {
		if err := s.listExistingAt(ctx, m.Addr, req, actor, send); err != nil {
			s.Logger.Info("a member did not list its old images", "member", m.Site, "error", err)
			silent = append(silent, m.Site)
		}
	}

	if len(silent) == 0 {
		return ""
	}
	return fmt.Sprintf("no list came from %s, which may have more", strings.Join(silent, ", "))
}

// listExistingAt sends the existing refs of the member at the address addr.
func (s *PublishHandlers) listExistingAt(
	ctx context.Context, addr string, req *adminv1.PublishRequest, actor string, send func(ref string) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, diagnose.MemberTimeout)
	defer cancel()

	from, err := s.Router.Member(ctx, addr).Publish(peers.OnBehalf(ctx, actor), req)
	return route.Relay(from, err, func(r *adminv1.PublishResponse) error {
		if r.GetRef() == "" {
			return nil // The last message of the list has no ref.
		}
		return send(r.GetRef())
	})
}
