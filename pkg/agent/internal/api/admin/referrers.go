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

// This file finds and publishes the referrers of an image. Referrers are manifests that are attached to the
// image, such as signatures and SBOMs. cosign can also store a signature under a tag that is derived from the
// image's digest.
//
// A pipeline signs an image, and then waits for it or promotes it. The signature may be in any registry of
// headquarters, and its notification may be late or lost. So "publish --wait" and "promote" ask each registry,
// and publish what they find. For an image of one platform without signatures, that costs five requests to each.

// maxPushToSignatureDelay is how long after its push an image may have a signature that the catalog does not
// know. After that time, a sweep (the regular comparison of a registry with the catalog) has found the
// signature.
const maxPushToSignatureDelay = time.Hour

// referrerSearch finds and publishes the referrers and the signature tags of one image.
//
// It asks each master (each separate registry of headquarters) what is attached to a list of manifests, the
// subjects. At first, the image is the only subject. Each answer can add subjects, such as the image's
// platforms and the referrers themselves. The masters are asked again until each has examined all subjects, or
// is left out.
//
// One such request, with its answer or error, is a lookup. A master is silent if its agent or its registry
// does not answer. mayLeaveOut decides whether the search continues without such a master.
type referrerSearch struct {
	handlers    *PublishHandlers
	ref         catalog.Ref
	image       string // the digest of the image
	actor       string
	skipOffline bool // whether the caller accepts that masters which are down are skipped
	began       time.Time

	// pushedAt is when the image was pushed. It is zero if the ref now points to another image.
	pushedAt time.Time

	masters []*master
	// subjects are the digests of the manifests to which something may be attached. The first is the image.
	subjects []string

	// These fields are the results of the search.
	referrers     []*catalogv1.Descriptor // all referrers that were found, including those that the catalog had
	publishedTags []string                // the signature tags that were published
	notes         []string                // warnings for the caller
}

// master is one registry of headquarters, with its progress in a search.
type master struct {
	members          []string // the members that can be asked about the registry
	examinedSubjects []string // the subjects that its last answer covered
	isLeftOut        bool     // whether the search continues without its answer
}

// newReferrerSearch prepares a search for the image with the given digest, to which ref points or once
// pointed.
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
		// If this member can read the registry itself, it need not ask the others that share it.
		if slices.Contains(members, s.Config.Site) && s.Registry != nil && s.Checks.State().Err == nil {
			members = []string{s.Config.Site}
		}
		r.masters = append(r.masters, &master{members: members})
	}
	return r
}

// restartDeadline returns the time until which a search waits for a master that is restarting. It leaves at
// least half of the caller's remaining time for the rest of the command.
func restartDeadline(ctx context.Context) time.Time {
	limit := restartTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return time.Now().Add(limit)
}

// run asks the masters in rounds, until each has answered for all subjects or is left out. It publishes the
// results after each round.
//
// It waits for a silent master until the time waitUntil, and then returns a silentMasterError. It can be
// called again after that error, and continues where it stopped.
func (r *referrerSearch) run(ctx context.Context, waitUntil time.Time) error {
	for {
		pending := r.pendingMasters()
		if len(pending) == 0 {
			return nil
		}

		mayWait := time.Now().Before(waitUntil)
		silent, err := r.runRound(ctx, pending, mayWait)
		if err != nil {
			return err
		}
		if err := r.addToRecord(ctx, r.ref); err != nil {
			return err
		}

		if silent == nil {
			continue
		}
		if !mayWait {
			return &silentMasterError{
				ref:            r.ref,
				lookup:         silent,
				skipOffline:    r.skipOffline,
				hasOtherMaster: len(r.masters) > 1,
			}
		}
		if !wait.Sleep(ctx, restartPollInterval) {
			return ctx.Err()
		}
	}
}

// runRound asks each of the pending masters once, and processes the answers. A master that fails is left out if
// that is allowed. Otherwise a silent master must be asked again, and runRound returns the failed lookup of one
// such master. Any other failure ends the search with an error.
func (r *referrerSearch) runRound(ctx context.Context, pending []*master, mayWait bool) (silent *remote.Lookup, _ error) {
	// Process all answers first, because the signatures in them can make a failed master dispensable. An answer
	// that can't be processed counts as a failed lookup.
	lookups := r.askMasters(ctx, pending)
	for i, l := range lookups {
		if l.Err == nil {
			l.Err = r.processAnswer(ctx, pending[i], l)
		}
	}

	for i, l := range lookups {
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case l.Err == nil: // The master has answered.
		case r.mayLeaveOut(l, mayWait):
			pending[i].isLeftOut = true
			r.addNote(fmt.Sprintf("%s can't say whether it has more signatures of %s: %s",
				l.Site, r.ref, wording.Of(l.Err)))
		case l.IsSilent():
			silent = l
		default:
			return nil, status.Errorf(codes.FailedPrecondition, "the signatures of %s at %s can't be published: %s",
				r.ref, l.Site, wording.Of(l.Err))
		}
	}
	return silent, nil
}

// pendingMasters returns the masters that must still be asked.
func (r *referrerSearch) pendingMasters() (pending []*master) {
	for _, m := range r.masters {
		if !r.isDone(m) {
			pending = append(pending, m)
		}
	}
	return pending
}

// isDone reports whether a master need not be asked again, because it is left out or has examined all
// subjects. One answer may not be enough: a master that lacks the image learns the digests of its platforms
// only from the answer of another master.
func (r *referrerSearch) isDone(m *master) bool {
	if m.isLeftOut {
		return true
	}
	for _, digest := range r.subjects {
		if !slices.Contains(m.examinedSubjects, digest) {
			return false
		}
	}
	return true
}

// askMasters asks the given masters concurrently, and returns their answers in the same order.
func (r *referrerSearch) askMasters(ctx context.Context, masters []*master) []*remote.Lookup {
	lookups := make([]*remote.Lookup, len(masters))
	var wg sync.WaitGroup
	for i, m := range masters {
		wg.Go(func() { lookups[i] = r.askAnyMember(ctx, m.members) })
	}
	wg.Wait()
	return lookups
}

// askAnyMember asks the members of one registry concurrently, and returns the first successful answer. If all fail,
// it returns one of the failures, and prefers any other error to errTooOld.
func (r *referrerSearch) askAnyMember(ctx context.Context, members []string) (failed *remote.Lookup) {
	// On return, the remaining requests are canceled first, and then waited for.
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	lookups := make(chan *remote.Lookup, len(members))
	for _, site := range members {
		wg.Go(func() {
			answer, err := r.askMember(ctx, site)
			lookups <- &remote.Lookup{Site: site, Answer: answer, Err: err}
		})
	}

	for range members {
		l := <-lookups
		if l.Err == nil {
			return l
		}
		if failed == nil || errors.Is(failed.Err, errTooOld) {
			failed = l
		}
	}
	return failed
}

// errTooOld means that a member's agent is too old to answer a request for referrers.
var errTooOld = status.Error(codes.Unimplemented, "its agent has an older version")

// askMember asks one member what its registry has attached to the subjects. The call has no timeout of its own,
// since a large image takes a long time. It is canceled early only if the member turns out to be down.
func (r *referrerSearch) askMember(ctx context.Context, site string) (answer *adminv1.PublishResponse, err error) {
	s := r.handlers
	if s.Remote.IsOffline(site) {
		return nil, remote.ErrDown
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, restartPollInterval) {
			if s.Remote.IsOffline(site) {
				cancel(remote.ErrDown)
			}
		}
	}()

	req := &adminv1.PublishRequest{Look: r.ref.String(), Subjects: r.subjects}
	if site == s.Config.Site {
		answer, err = s.lookUpReferrers(ctx, req)
	} else {
		answer, err = s.Router.FirstPublishAnswer(ctx, site, r.actor, req)
	}

	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx) // The cause is remote.ErrDown if the goroutine above has ended the call.
	}

	// An older agent either rejects the request, or ignores its subjects and returns none.
	ignoredSubjects := err == nil && len(answer.GetSubjects()) == 0
	if status.Code(err) == codes.InvalidArgument || ignoredSubjects {
		return nil, errTooOld
	}
	return answer, err
}

// processAnswer publishes the signature tags in the answer of the master m, and adds its referrers and
// subjects to the search.
func (r *referrerSearch) processAnswer(ctx context.Context, m *master, lookup *remote.Lookup) error {
	for _, tag := range lookup.Answer.GetSignatureTags() {
		err := r.handlers.PublishAt(ctx, lookup.Site, catalog.Ref{Repository: r.ref.Repository, Tag: tag}, r.actor)
		switch {
		case err == nil, errors.Is(err, errNothingNew), status.Code(err) == codes.NotFound:
			// If there was nothing to publish, a worker of the reconciler may have published the tag first.
			r.publishedTags = append(r.publishedTags, tag)
		case isPullRule(err) && !strings.HasSuffix(tag, ".sig"):
			// Skip an attestation or an SBOM that Harbor's pull rules refuse. Nobody scans or signs those, so
			// the refusal would otherwise block every release.
			r.addNote(fmt.Sprintf("%s is left out at %s: %s", tag, lookup.Site, wording.Of(err)))
		default:
			return err
		}
	}

	r.referrers = append(r.referrers, withoutDescriptors(lookup.Answer.GetReferrers(), r.referrers)...)
	// Every answer covers the image itself.
	m.examinedSubjects = unionDigests([]string{r.image}, lookup.Answer.GetSubjects())
	r.subjects = unionDigests(r.subjects, m.examinedSubjects)
	if leftOut := lookup.Answer.GetMessage(); leftOut != "" {
		r.addNote(fmt.Sprintf("%s has referrers of %s that were %s", lookup.Site, r.ref, leftOut))
	}
	return nil
}

// addNote adds a note for the caller, unless the search already has it.
func (r *referrerSearch) addNote(text string) {
	if !slices.Contains(r.notes, text) {
		r.notes = append(r.notes, text)
	}
}

// mayLeaveOut reports whether the search may continue without a master whose lookup has failed. mayWait is
// true if there is still time to wait for that master.
func (r *referrerSearch) mayLeaveOut(lookup *remote.Lookup, mayWait bool) bool {
	s := r.handlers
	// An old agent can never answer, and a master that shares this member's storage has nothing to add.
	if errors.Is(lookup.Err, errTooOld) || s.Desired.ProbablySharesWith(lookup.Site) {
		return true
	}

	// A master that is up must answer. An agent that is still silent after the wait counts as down, because a
	// new leader takes longer to declare a member unreachable than a promotion may wait.
	downSince, isDown := s.Remote.DownSince(lookup.Site)
	hasStayedSilent := !mayWait && lookup.IsAgentSilent()
	if !isDown && !hasStayedSilent {
		return false
	}

	return r.mayLeaveOutDownMaster(downSince, mayWait)
}

// mayLeaveOutDownMaster reports whether the search may continue without a master that has been down since
// downSince.
func (r *referrerSearch) mayLeaveOutDownMaster(downSince time.Time, mayWait bool) bool {
	// A master that went down before the push can't have the signature.
	if downSince.Before(r.pushedAt) {
		return true
	}

	// A master has "just failed" if it went down so shortly before the search that the caller's pipeline may
	// still have used it.
	hasJustFailed := r.began.Sub(downSince) < maxPushToPublishDelay
	if r.mayHaveOnlySignature(downSince, hasJustFailed) {
		return false
	}

	// A master that has been down for longer is left out, even without skipOffline.
	if !hasJustFailed {
		return true
	}

	// The master has just failed. The caller may skip it once it has had time to restart.
	isRestarting := mayWait && r.handlers.Env.Since(downSince) < restartTimeout
	return r.skipOffline && !isRestarting
}

// mayHaveOnlySignature reports whether a master that has been down since downSince may have the only signature
// of the image. No option skips such a master, because clusters would refuse the image without its signature.
func (r *referrerSearch) mayHaveOnlySignature(downSince time.Time, hasJustFailed bool) bool {
	snap := r.handlers.Desired.Catalog()
	record, _ := snap.Get(r.ref)
	if len(r.referrers) > 0 || len(r.publishedTags) > 0 || isSigned(snap, record, r.image) {
		// A signature is already known.
		return false
	}

	// If the only master has just failed, assume that it has a signature.
	if hasJustFailed && len(r.masters) == 1 {
		return true
	}

	// In all other cases, assume a signature only if the repository's images are usually signed, and the master
	// failed before a sweep could find the signature.
	mayBeUnreported := hasJustFailed || downSince.Sub(r.pushedAt) < maxPushToSignatureDelay
	return mayBeUnreported && isRepositorySigned(snap, r.ref.Repository)
}

// isSigned reports whether the catalog has a referrer or a signature tag for image, which is the digest of one
// of the record's images.
func isSigned(snap *catalog.Snapshot, record *catalogv1.Record, image string) bool {
	hasReferrers := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == image && len(t.Referrers) > 0 }
	return slices.ContainsFunc(catalog.Content(record), hasReferrers) ||
		len(snap.SignaturesOf(record, image, nil /* children */)) > 0
}

// isRepositorySigned reports whether any of the most recent images of a repository is signed. The very last
// image alone would not be enough, since it may belong to another pipeline that has not signed it yet.
func isRepositorySigned(snap *catalog.Snapshot, repo string) bool {
	const recentImages = 10
	newestFirst := func(a, b *catalogv1.Record) int { return cmp.Compare(b.GetRevision(), a.GetRevision()) }
	records := slices.SortedFunc(snap.Releases(repo), newestFirst)
	return slices.ContainsFunc(records[:min(len(records), recentImages)], func(record *catalogv1.Record) bool {
		return isSigned(snap, record, record.GetTarget().GetDigest())
	})
}

// addToRecord adds the referrers that were found to the record of ref, up to the limit of referrers in a
// record. It changes nothing if the ref points to another image at headquarters, or has expired.
func (r *referrerSearch) addToRecord(ctx context.Context, ref catalog.Ref) error {
	s := r.handlers
	// WhileChanged repeats the attempt if the record has changed in the meantime.
	_, err := reconciler.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (struct{}, error) {
		return struct{}{}, r.tryAddToRecord(ctx, ref)
	})

	// The caller reads the new revision from this member's catalog, so a member that is not the leader must
	// catch up first.
	if err == nil && len(r.referrers) > 0 && !s.Node.IsRoot() {
		err = s.Router.Sync(ctx)
	}
	return s.Explainer.CallerError(ctx, ref, err)
}

// tryAddToRecord makes one attempt of addToRecord.
func (r *referrerSearch) tryAddToRecord(ctx context.Context, ref catalog.Ref) error {
	s := r.handlers
	_, rec := s.Desired.Record(ref)
	hasExpired := catalog.Optional(rec)
	if catalog.TagDigest(rec) != r.image || hasExpired {
		return nil
	}

	missing := withoutDescriptors(r.referrers, rec.GetReferrers())
	room := s.Publisher.ReferrersLeft(ref, r.image)
	missing = missing[:min(len(missing), room)]
	if len(missing) == 0 {
		return nil
	}
	return s.Publisher.AddReferrers(ctx, rec, missing, rec.GetOrigin(), r.actor)
}

// withoutDescriptors returns the descriptors in list whose digests do not occur in known.
func withoutDescriptors(list, known []*catalogv1.Descriptor) []*catalogv1.Descriptor {
	digests := digestsOf(known)
	return slices.DeleteFunc(slices.Clone(list), func(d *catalogv1.Descriptor) bool {
		return slices.Contains(digests, d.GetDigest())
	})
}

// silentMasterError means that a master which may have a signature has not answered in time.
type silentMasterError struct {
	ref            catalog.Ref
	lookup         *remote.Lookup // the failed request to the master
	skipOffline    bool
	hasOtherMaster bool
}

func (e *silentMasterError) Error() string {
	fix := "try again when it answers"
	if e.hasOtherMaster {
		if e.skipOffline {
			fix += ", or sign the image again at another master"
		} else {
			fix += ", or add --skip-offline if it is down"
		}
	}
	return fmt.Sprintf("%s can't say whether it has signatures of %s: %s; %s",
		e.lookup.Site, e.ref, wording.Of(e.lookup.Err), fix)
}

// GRPCStatus returns a status that makes the error final. After codes.Unavailable, callers would try another
// member.
func (e *silentMasterError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}
