package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A pipeline signs an image, and then waits for it or promotes it. The signature may be in any registry of headquarters,
// and its notification may be late or lost. So these commands ask each registry, and publish what they find.

// maxPushToSignatureDelay is how long after its push an image may be signed without the catalog knowing it. A sweep has found the
// signature by then.
const maxPushToSignatureDelay = time.Hour

// referrerSearch publishes the referrers of one image, and its signatures that have tags.
type referrerSearch struct {
	handlers    *PublishHandlers
	ref         catalog.Ref
	image       string
	actor       string
	skipOffline bool
	began       time.Time
	pushedAt    time.Time // of the image; zero if the ref has another one

	masters []*master
	// subjects are the manifests to which something may be attached. The first one is the image.
	subjects []string

	referrers     []*catalogv1.Descriptor // all that were found, also those that the catalog had
	publishedTags []string                // the tags of signatures
	notes         []string                // what the caller must know
}

// master is a registry of headquarters in a search.
type master struct {
	members          []string // that use it
	examinedSubjects []string // the subjects for which it has answered
	isLeftOut        bool
}

// newReferrerSearch prepares a search for an image that a ref has or had.
func (s *PublishHandlers) newReferrerSearch(ref catalog.Ref, image, actor string, skipOffline bool) *referrerSearch {
	r := &referrerSearch{
		handlers:    s,
		ref:         ref,
		image:       image,
		actor:       actor,
		skipOffline: skipOffline,
		began:       s.Env.Now(),
		subjects:    []string{image},
	}
	if _, rec := s.Desired.Record(ref); catalog.TagDigest(rec) == image {
		r.pushedAt = cmp.Or(rec.GetPushedAt(), rec.GetPublishedAt()).AsTime()
	}
	for _, members := range s.Desired.Registries() {
		if slices.Contains(members, s.Config.Site) && s.Registry != nil && s.Checks.State().Err == nil {
			members = []string{s.Config.Site}
		}
		r.masters = append(r.masters, &master{members: members})
	}
	return r
}

// restartDeadline returns until when a search waits for a master that restarts. That leaves half of the caller's time for
// the rest of the command.
func restartDeadline(ctx context.Context) time.Time {
	limit := restartTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return time.Now().Add(limit)
}

// run repeats the search until each master has answered or may be left out. It waits for a silent one until a time.
func (r *referrerSearch) run(ctx context.Context, waitUntil time.Time) error {
	for {
		pending := slices.DeleteFunc(slices.Clone(r.masters), r.isDone)
		if len(pending) == 0 {
			return nil
		}

		mayWait := time.Now().Before(waitUntil)
		var silent *remote.Lookup
		looks := r.askAll(ctx, pending)
		for i, l := range looks {
			if l.Err == nil {
				l.Err = r.processAnswer(ctx, pending[i], l)
			}
		}
		for i, l := range looks {
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case l.Err == nil:
			case r.mayLeaveOut(l, mayWait):
				pending[i].isLeftOut = true
				r.addNote(fmt.Sprintf("%s can't say whether it has more signatures of %s: %s", l.Site, r.ref, wording.Of(l.Err)))
			case !l.IsSilent():
				return status.Errorf(codes.FailedPrecondition, "the signatures of %s at %s can't be published: %s",
					r.ref, l.Site, wording.Of(l.Err))
			default:
				silent = l
			}
		}
		if err := r.addToRecord(ctx, r.ref); err != nil {
			return err
		}

		switch {
		case silent == nil:
		case !mayWait:
			return &silentMasterError{ref: r.ref, look: silent, skipOffline: r.skipOffline, hasOtherMaster: len(r.masters) > 1}
		case !wait.Sleep(ctx, restartPoll):
			return ctx.Err()
		}
	}
}

// isDone reports whether a master need not be asked again. One that lacks the image learns of its platforms only from the
// answer of another one.
func (r *referrerSearch) isDone(m *master) bool {
	return m.isLeftOut || len(unionDigests(m.examinedSubjects, r.subjects)) == len(m.examinedSubjects)
}

// askAll asks some masters at the same time, and returns their answers in the same order.
func (r *referrerSearch) askAll(ctx context.Context, masters []*master) []*remote.Lookup {
	looks := make([]*remote.Lookup, len(masters))
	var wg sync.WaitGroup
	for i, m := range masters {
		wg.Go(func() { looks[i] = r.askAny(ctx, m.members) })
	}
	wg.Wait()
	return looks
}

// askAny returns the first answer of the members that use one registry, or else an error of one of them.
func (r *referrerSearch) askAny(ctx context.Context, members []string) (failed *remote.Lookup) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	looks := make(chan *remote.Lookup, len(members))
	for _, site := range members {
		wg.Go(func() {
			answer, err := r.ask(ctx, site)
			looks <- &remote.Lookup{Site: site, Answer: answer, Err: err}
		})
	}
	for range members {
		l := <-looks
		if l.Err == nil {
			return l
		}
		if failed == nil || errors.Is(failed.Err, errTooOld) {
			failed = l
		}
	}
	return failed
}

var errTooOld = status.Error(codes.Unimplemented, "its agent has an older version")

// ask asks one member. A large image takes its time, so the call ends early only if the member turns out to be down.
func (r *referrerSearch) ask(ctx context.Context, site string) (answer *adminv1.PublishResponse, err error) {
	s := r.handlers
	if s.Remote.IsUnreadable(site) {
		return nil, remote.ErrDown
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, restartPoll) {
			if s.Remote.IsUnreadable(site) {
				cancel(remote.ErrDown)
			}
		}
	}()

	req := &adminv1.PublishRequest{Look: r.ref.String(), Subjects: r.subjects}
	if site == s.Config.Site {
		answer, err = s.lookForReferrers(ctx, req)
	} else {
		answer, err = s.Router.FirstPublishAnswer(ctx, site, r.actor, req)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case status.Code(err) == codes.InvalidArgument, err == nil && len(answer.GetSubjects()) == 0:
		return nil, errTooOld
	}
	return answer, err
}

// processAnswer publishes the signature tags in the answer of a master, and keeps its referrers.
func (r *referrerSearch) processAnswer(ctx context.Context, m *master, look *remote.Lookup) error {
	for _, tag := range look.Answer.GetSignatureTags() {
		err := r.handlers.PublishAt(ctx, look.Site, catalog.Ref{Repository: r.ref.Repository, Tag: tag}, r.actor)
		switch {
		case err == nil, errors.Is(err, errNothingNew), status.Code(err) == codes.NotFound: // a worker may have been faster
			r.publishedTags = append(r.publishedTags, tag)
		case isPullRule(err) && !strings.HasSuffix(tag, ".sig"):
			// Harbor's rules refuse attestations and SBOMs, which nobody scans or signs. That must not stop each release.
			r.addNote(fmt.Sprintf("%s is left out at %s: %s", tag, look.Site, wording.Of(err)))
		default:
			return err
		}
	}

	r.referrers = append(r.referrers, withoutDescriptors(look.Answer.GetReferrers(), r.referrers)...)
	m.examinedSubjects = unionDigests(r.subjects[:1], look.Answer.GetSubjects())
	r.subjects = unionDigests(r.subjects, m.examinedSubjects)
	if leftOut := look.Answer.GetMessage(); leftOut != "" {
		r.addNote(fmt.Sprintf("%s has referrers of %s that were %s", look.Site, r.ref, leftOut))
	}
	return nil
}

func (r *referrerSearch) addNote(text string) {
	if !slices.Contains(r.notes, text) {
		r.notes = append(r.notes, text)
	}
}

// mayLeaveOut reports whether the command continues without the answer of a master.
func (r *referrerSearch) mayLeaveOut(look *remote.Lookup, mayWait bool) bool {
	s := r.handlers
	if errors.Is(look.Err, errTooOld) || s.Desired.ProbablySharesWith(look.Site) {
		return true
	}

	// A new leader needs longer to call a member unreachable than a promotion may wait.
	downSince, isDown := s.Remote.DownSince(look.Site)
	hasStayedSilent := !mayWait && look.IsAgentSilent()
	if !isDown && !hasStayedSilent {
		return false
	}

	// A master that has failed before the push can't have the signature.
	if downSince.Before(r.pushedAt) {
		return true
	}
	hasJustFailed := r.began.Sub(downSince) < maxPushToPublishDelay
	if r.mayHaveOnlySignature(downSince, hasJustFailed) {
		return false
	}
	isRestarting := mayWait && s.Env.Since(downSince) < restartTimeout
	isSkipped := r.skipOffline && !isRestarting
	return !hasJustFailed || isSkipped
}

// mayHaveOnlySignature reports whether an image without a known signature may have got one at a master that has been down
// since some time. No flag skips such a master, since clusters would refuse the image.
func (r *referrerSearch) mayHaveOnlySignature(downSince time.Time, hasJustFailed bool) bool {
	snap := r.handlers.Desired.Catalog()
	record, _ := snap.Get(r.ref)
	if len(r.referrers) > 0 || len(r.publishedTags) > 0 || isSigned(snap, record, r.image) {
		return false
	}
	if hasJustFailed && len(r.masters) == 1 {
		return true
	}
	mayBeUnreported := hasJustFailed || downSince.Sub(r.pushedAt) < maxPushToSignatureDelay
	return mayBeUnreported && isRepositorySigned(snap, r.ref.Repository)
}

// isSigned reports whether the catalog has a referrer or a signature tag for one of a record's images.
func isSigned(snap *catalog.Snapshot, record *catalogv1.Record, image string) bool {
	hasReferrers := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == image && len(t.Referrers) > 0 }
	return slices.ContainsFunc(catalog.Content(record), hasReferrers) || len(snap.SignaturesOf(record, image, nil)) > 0
}

// isRepositorySigned reports whether one of the images that a repository has got last is signed. The very last may be that of
// another pipeline, which has yet to sign it.
func isRepositorySigned(snap *catalog.Snapshot, repo string) bool {
	const recentImages = 10
	newestFirst := func(a, b *catalogv1.Record) int { return cmp.Compare(b.GetRevision(), a.GetRevision()) }
	records := slices.SortedFunc(snap.Releases(repo), newestFirst)
	return slices.ContainsFunc(records[:min(len(records), recentImages)], func(record *catalogv1.Record) bool {
		return isSigned(snap, record, record.GetTarget().GetDigest())
	})
}

// addToRecord adds the referrers that were found to the record of a ref, if headquarters shows the image under it.
func (r *referrerSearch) addToRecord(ctx context.Context, ref catalog.Ref) error {
	s := r.handlers
	_, err := reconciler.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (struct{}, error) {
		_, rec := s.Desired.Record(ref)
		missing := withoutDescriptors(r.referrers, rec.GetReferrers())
		missing = missing[:min(len(missing), s.Publisher.ReferrersLeft(ref, r.image))]
		if len(missing) == 0 || catalog.TagDigest(rec) != r.image || catalog.Optional(rec) {
			return struct{}{}, nil
		}
		return struct{}{}, s.Publisher.AddReferrers(ctx, rec, missing, rec.GetOrigin(), r.actor)
	})
	if err == nil && len(r.referrers) > 0 && !s.Node.IsRoot() {
		err = s.Router.Sync(ctx) // the caller reads the new revision here
	}
	return s.Explainer.CallerError(ctx, ref, err)
}

// withoutDescriptors returns the descriptors of a list that another one lacks.
func withoutDescriptors(list, known []*catalogv1.Descriptor) []*catalogv1.Descriptor {
	digests := digestsOf(known)
	return slices.DeleteFunc(slices.Clone(list), func(d *catalogv1.Descriptor) bool { return slices.Contains(digests, d.GetDigest()) })
}

// silentMasterError means that a master which may have a signature has not answered in time.
type silentMasterError struct {
	ref            catalog.Ref
	look           *remote.Lookup
	skipOffline    bool
	hasOtherMaster bool
}

func (e *silentMasterError) Error() string {
	fix := "try again when it answers"
	switch {
	case !e.hasOtherMaster:
	case e.skipOffline:
		fix += ", or sign the image again at another master"
	default:
		fix += ", or add --skip-offline if it is down"
	}
	return fmt.Sprintf("%s can't say whether it has signatures of %s: %s; %s", e.look.Site, e.ref, wording.Of(e.look.Err), fix)
}

// GRPCStatus makes the error final. Callers would try another member after codes.Unavailable.
func (e *silentMasterError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}
