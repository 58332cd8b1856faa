package clusters

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/fnv"
	"slices"
	"time"

	"github.com/secure-systems-lab/go-securesystemslib/dsse"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// A group above learns what runs at a group's clusters with a RunningRequest. The images that it asks about are
// its subjects. The asking leader calls Ask, and Answer runs at each group on the way down. The leader of the
// requested group signs the answer together with the request's nonce, so the groups between can't change it.
//
// A request may be a long poll: Known is the checksum of the answer that the caller has, and Wait is how long to
// wait for a different one. A cluster is silent if it has no current report.

// These are the limits of a RunningRequest: the number of images, the bytes of its nonce, and how long it may
// wait for a change.
const (
	MaxSubjects = 2000
	maxNonce    = 64
	maxWait     = time.Hour
)

// errTooOld means that an agent on the way to the group does not know the method Running.
var errTooOld = errors.New("an agent on the route is too old to pass on what runs: upgrade it")

// Ask asks this group, or a group below it, for the state of some images at its clusters, and verifies the
// signed answer. It sets the nonce of req. Only the leader can ask.
func (r *Reports) Ask(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningAnswer, error) {
	req.Nonce = []byte(rand.Text())
	resp, err := r.Answer(ctx, req)
	if status.Code(err) == codes.Unimplemented {
		return nil, errTooOld
	}
	if err != nil {
		return nil, err
	}

	if r.Identity == nil {
		return readAnswer(req, resp, nil /* verify */)
	}
	return readAnswer(req, resp, r.Identity.VerifySigned)
}

// readAnswer decodes the answer in resp. It checks that a site of the requested group has signed the answer,
// and that the answer is about the requested images. verify is nil without TLS, and the signature is then not
// checked.
func readAnswer(
	req *adminv1.RunningRequest, resp *adminv1.RunningResponse,
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error),
) (*adminv1.RunningAnswer, error) {
	if verify != nil {
		id, err := verify(signedMessage(req, resp), resp.GetSignature(), resp.GetCertificates())
		if err != nil {
			return nil, fmt.Errorf("the answer has no valid signature: %w", err)
		}
		if id.Group != req.GetGroup() || id.Site == "" {
			return nil, fmt.Errorf("%s has signed the answer of %s", id, req.GetGroup())
		}
	}

	answer := &adminv1.RunningAnswer{}
	if err := proto.Unmarshal(resp.GetAnswer(), answer); err != nil {
		return nil, fmt.Errorf("the answer can't be read: %w", err)
	}

	isAbout := func(r *adminv1.RunningResult, s *adminv1.RunningSubject) bool { return proto.Equal(r.GetSubject(), s) }
	if !slices.EqualFunc(answer.GetResults(), req.GetSubjects(), isAbout) {
		return nil, errors.New("the answer is about other images than the question")
	}
	return answer, nil
}

// signedMessage returns the bytes that the answering site signs. They include the nonce, so that an old answer
// can't be replayed.
func signedMessage(req *adminv1.RunningRequest, resp *adminv1.RunningResponse) []byte {
	return dsse.PAE("application/vnd.fanout.running.v1", fmt.Appendf(nil, "%x %s", req.GetNonce(), resp.GetAnswer()))
}

// Answer answers a request about this group, or passes it on to a group below.
func (r *Reports) Answer(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningResponse, error) {
	if len(req.GetSubjects()) > MaxSubjects || len(req.GetNonce()) > maxNonce {
		return nil, status.Errorf(codes.InvalidArgument, "a request has at most %d images, and a nonce of %d bytes",
			MaxSubjects, maxNonce)
	}
	if req.GetGroup() != r.Config.Group {
		return r.Router.Group(req.GetGroup()).Running(peers.OnBehalf(ctx, "site "+r.Config.Site), req)
	}

	answer, err := r.awaitChange(ctx, req)
	if err != nil {
		return nil, err
	}

	resp := &adminv1.RunningResponse{}
	resp.Answer, err = proto.Marshal(answer)
	if err == nil && r.Identity != nil {
		resp.Signature, resp.Certificates, err = r.Identity.Sign(signedMessage(req, resp))
	}
	return resp, err
}

// awaitChange returns the answer to a request as soon as its checksum differs from the one that the caller
// already has, or when the request's waiting time is over.
func (r *Reports) awaitChange(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningAnswer, error) {
	deadline := time.Now().Add(min(req.GetWait().AsDuration(), maxWait))
	for {
		current := r.currentView()
		answer := r.buildAnswer(current, req)
		remaining := time.Until(deadline)
		if answer.GetChecksum() != req.GetKnown() || remaining <= 0 {
			return answer, nil
		}

		select {
		case <-current.changed:
		case <-time.After(min(remaining, current.validFor)):
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// buildAnswer computes the answer to a request from a view of the clusters.
func (r *Reports) buildAnswer(current view, req *adminv1.RunningRequest) *adminv1.RunningAnswer {
	answer := &adminv1.RunningAnswer{}
	// A request without subjects gets all silent clusters. Any other gets only those that concern a subject.
	if len(req.GetSubjects()) == 0 {
		answer.Silent = current.silent
	}

	same := r.newImageMatcher()
	var subjects []running.Subject
	releases := map[string][]running.Subject{} // by the ID of the rollout
	for _, asked := range req.GetSubjects() {
		subject := r.expandSubject(asked)
		subject.Same = same
		subjects = append(subjects, subject)
		releases[asked.GetRollout()] = append(releases[asked.GetRollout()], subject)
	}

	checksum := fnv.New64a()
	for i, asked := range req.GetSubjects() {
		subject := subjects[i]
		if asked.GetUnchanged() {
			subject.UnchangedIn = releases[asked.GetRollout()]
		}
		answer.Silent = current.appendSilent(answer.Silent, subject)

		result := &adminv1.RunningResult{Subject: asked, Running: running.Summarize(current.clusters, subject)}
		if req.GetDetails() {
			result.Details = running.Details(current.clusters, subject)
		}
		answer.Results = append(answer.Results, result)
		addToChecksum(checksum, result)
	}

	answer.Checksum = checksum.Sum64()
	return answer
}

// appendSilent appends to names the silent clusters that concern a subject, unless they are listed already.
func (v view) appendSilent(names []string, subject running.Subject) []string {
	for _, c := range v.clusters {
		if slices.Contains(v.silent, c.Name) && !slices.Contains(names, c.Name) && c.Concerns(subject) {
			names = append(names, c.Name)
		}
	}
	return names
}

// addToChecksum writes those facts of a result whose change should wake a waiting caller.
func addToChecksum(checksum hash.Hash, result *adminv1.RunningResult) {
	state := result.GetRunning()
	if !result.GetSubject().GetRolledBack() {
		fmt.Fprintln(checksum, state.GetState(), state.GetLastLoss().GetSeconds())
		return
	}

	// A rolled-back image may crash and restart for weeks, but only the end of its use matters. So the checksum
	// covers only whether it still runs, and how many workloads name a tag that the rollback has removed.
	stillRuns := state != nil
	fmt.Fprintln(checksum, stillRuns, len(state.GetWithoutTag()))
}

// expandSubject converts an image of a request, and adds the other names and digests under which a cluster may
// report it.
func (r *Reports) expandSubject(asked *adminv1.RunningSubject) running.Subject {
	subject := running.Subject{
		Repository:       asked.GetRepository(),
		Tag:              asked.GetTag(),
		Digest:           asked.GetDigest(),
		RolledBack:       asked.GetRolledBack(),
		SourceTag:        asked.GetSourceTag(),
		LocalName:        r.Names.Rules.Name(asked.GetRepository()),
		Digests:          r.withPlatforms(asked.GetDigest()),
		ReleasedRevision: asked.GetReleasedRevision(),
		Replaced:         asked.GetReplaced(),
		AlsoReleased:     asked.GetBeside(),
	}

	if rec, ok := r.Node.Catalog().Get(catalog.Ref{Repository: subject.Repository, Tag: subject.Tag}); ok {
		for _, content := range catalog.Content(rec) {
			subject.OtherDigests = append(subject.OtherDigests, content.Descriptor.GetDigest())
		}
	}

	// A rolled-back image may share platforms with the good image, which the group serves now. Those platforms
	// may keep running, so remove them from the subject.
	if subject.RolledBack {
		good := r.withPlatforms(r.servedDigest(r.Node.Catalog(), subject.Repository, subject.Tag))
		subject.Digests = slices.DeleteFunc(subject.Digests, func(d string) bool { return slices.Contains(good, d) })
	}
	return subject
}

// withPlatforms returns a digest and, if this site has it stored as an index, the digests of its manifests. It
// returns nil for an empty digest.
func (r *Reports) withPlatforms(digest string) []string {
	if digest == "" {
		return nil
	}
	return append([]string{digest}, r.platforms(digest)...)
}

// platforms returns the sorted digests of the manifests of an index. It leaves out attestations, whose OS is
// "unknown". It returns nil if this site has not stored the index.
func (r *Reports) platforms(digest string) (digests []string) {
	var index struct {
		Manifests []struct {
			Digest   string
			Platform struct{ OS string }
		}
	}

	stored, err := r.Store.Manifest(digest)
	if err != nil || json.Unmarshal(stored.Content, &index) != nil {
		return nil
	}

	for _, m := range index.Manifests {
		if m.Platform.OS != "unknown" {
			digests = append(digests, m.Digest)
		}
	}
	slices.Sort(digests)
	return digests
}

// newImageMatcher returns a function that decides whether a digest that a cluster has reported stands for an
// image. The function caches the indexes that it reads, so use it for one answer only.
//
// A reported digest matches an image if it is the image, one of its platforms, or an index with the same
// platforms. The last case occurs because a build from a cache gives the same platforms a new index.
func (r *Reports) newImageMatcher() func(reported, image string) bool {
	cache := map[string][]string{}
	platforms := func(digest string) []string {
		if _, ok := cache[digest]; !ok {
			cache[digest] = r.platforms(digest)
		}
		return cache[digest]
	}

	return func(reported, image string) bool {
		if reported == "" || image == "" {
			return false
		}
		if reported == image {
			return true
		}

		imagePlatforms := platforms(image)
		if len(imagePlatforms) == 0 {
			return false
		}
		return slices.Contains(imagePlatforms, reported) || slices.Equal(platforms(reported), imagePlatforms)
	}
}
