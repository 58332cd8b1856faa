package sim

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A command that fails needs an explanation. Otherwise retries would hide every fault that goes away by itself.

// impair notes a fault at a group, which explains errors there until healed is called, and for the aftermath.
func (s *sim) impair(g *group) (healed func()) {
	s.locked(func() { g.faults++ })
	return func() {
		s.locked(func() {
			g.faults--
			g.calmFrom = time.Now().Add(aftermath)
		})
	}
}

// impairedSince reports whether a fault at the group may have had an effect since a time. s.mu is held.
func (g *group) impairedSince(since time.Time) bool { return g.faults > 0 || g.calmFrom.After(since) }

// pathImpairedSince is impairedSince for the group and those above it. s.mu is held.
func (g *group) pathImpairedSince(since time.Time) bool {
	return g != nil && (g.impairedSince(since) || g.parent.pathImpairedSince(since))
}

// isRefusal reports whether an agent has understood a command, and will not carry it out.
func isRefusal(err error) bool {
	refusals := []codes.Code{codes.FailedPrecondition, codes.InvalidArgument, codes.NotFound, codes.Aborted}
	return slices.Contains(refusals, status.Code(err))
}

// faultCodes are the errors that a fault can explain. Internal is not among them, since it is always a mistake.
var faultCodes = []codes.Code{
	// An agent is down, hangs, is cut off, has no leader, or has a full disk.
	codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.ResourceExhausted,
	// An agent is behind, or an earlier attempt has succeeded although its answer was lost.
	codes.FailedPrecondition, codes.NotFound, codes.Aborted,
	// A clock is wrong, or a restored headquarters admits no user yet.
	codes.Unauthenticated, codes.PermissionDenied,
}

// mayComeFromFault reports whether a fault can explain an error of an agent. An error without a status is from a registry.
func mayComeFromFault(err error) bool {
	answer, isFromAgent := status.FromError(err)
	return !isFromAgent || slices.Contains(faultCodes, answer.Code())
}

// checkError checks that a fault explains the error of a call to a group. err may be nil. s.mu is held.
func (s *sim) checkError(g *group, what string, began time.Time, err error) {
	if err == nil {
		return
	}

	// A long fault above a group keeps it from renewing its certificates. Its members then can't elect a leader.
	isImpaired := g.impairedSince(began)
	if !isImpaired && g.pathImpairedSince(began) {
		isImpaired = slices.ContainsFunc(g.sites, (*site).hasExpiredCertificate)
	}
	if !s.excused(errorByFault, isImpaired && mayComeFromFault(err)) {
		s.violated("explained: %s fails at %s without a fault that explains it: %v", what, g.path, err)
	}
}

// command gives a command to a group until it succeeds.
func (s *sim) command(g *group, what string, call func() error) {
	s.attempt(g, what, func() bool { return false }, call)
}

// attempt is like command, but gives up if the command is refused, and another action explains that. mayRefuse says so,
// with s.mu held. It reports whether the command has succeeded.
func (s *sim) attempt(g *group, what string, mayRefuse func() bool, call func() error) (succeeded bool) {
	s.until(what, func() error {
		began := time.Now()
		err := call()
		succeeded = err == nil
		s.sleep(hop) // the answer can be faster than observe
		s.mu.Lock()
		defer s.mu.Unlock()
		if isRefusal(err) && s.excused(refusalByAction, mayRefuse()) {
			s.say("refused: %s: %s", what, status.Convert(err).Message())
			return nil
		}
		s.checkError(g, what, began, err)
		return err
	})
	return succeeded
}

// send returns a call for command, whose response does not matter.
func send[Request, Response any](
	g *group, method func(*process, context.Context, Request, ...grpc.CallOption) (Response, error), req Request,
) func() error {
	return func() error {
		_, err := ask(g, method, req)
		return err
	}
}
