package issuer

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// Each member of headquarters keeps a copy of the authority, the CA's certificates and key, as files in
// authority.dir. The catalog describes the active authority: the one that should issue certificates. A person
// replaces the authority by changing the files at one member. Each member compares its files with the active authority:
//
//   - If the files are newer, the member announces them in the catalog as the active authority.
//   - If they are older or missing, the member copies the active authority from another member. Until then, it
//     issues nothing.

// errOutdated means that another member of headquarters has a newer authority.
var errOutdated = errors.New("its authority is older than that of another member")

// activeAuthority returns the catalog's description of the authority that issues certificates, which all
// groups receive. It returns nil if the catalog has none.
func (i *Issuer) activeAuthority() *catalogv1.Authority {
	return i.Node.Catalog().Access().GetAuthority()
}

// Authority loads this agent's authority from its files. It returns an error if this agent has no authority,
// was removed from headquarters, or has an older authority than the active one in the catalog. If the files
// are newer and the group has a leader, Authority makes them the active authority.
func (i *Issuer) Authority(ctx context.Context) (*identity.Authority, error) {
	dir := i.Config.Authority.Dir
	switch {
	case dir == "":
		return nil, errors.New("this agent has no authority")
	case i.Node.Removed():
		return nil, errors.New("this site was removed from headquarters")
	}

	authority, err := i.Identity.LoadAuthority(dir)
	if err != nil {
		return nil, err
	}

	isNewer, err := i.compareWithActive(authority)
	if err != nil || !isNewer {
		return authority, err
	}
	if !i.groupHasLeader() {
		// Without a leader the catalog can't change. A later call announces the new authority.
		return authority, nil
	}

	// The catalog may be out of date after a start, so catch up and compare again.
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := i.Node.Sync(syncCtx); err != nil {
		return nil, err
	}
	isNewer, err = i.compareWithActive(authority)
	if err != nil || !isNewer {
		return authority, err
	}

	if err := i.announceAuthority(ctx, authority); err != nil {
		return nil, err
	}
	return authority, nil
}

// announceAuthority makes this agent's authority the active one in the catalog. The log of calls records only a
// replacement, not the first authority.
func (i *Issuer) announceAuthority(ctx context.Context, authority *identity.Authority) error {
	isFirst := i.activeAuthority() == nil
	setAuthority := &catalogv1.SetAuthority{Authority: describeAuthority(authority)}
	change := &catalogv1.Change{Kind: &catalogv1.Change_SetAuthority{SetAuthority: setAuthority}}
	if err := i.Node.Change(ctx, actor, change); err != nil {
		return err
	}
	if !isFirst {
		i.Calls.Begin(calls.Call{
			User:     actor,
			Action:   "ReplaceAuthority",
			Subjects: []string{i.Config.Site},
			From:     i.Config.Authority.Dir,
			Result:   calls.Done,
			Message:  "the files of the authority were changed there",
		})
	}
	return nil
}

func (i *Issuer) groupHasLeader() bool { return i.Node.Roster().Root != "" }

// AuthoritySums returns the checksums of the authority's keys, by which a new site recognizes the fabric. It
// prefers the active authority to this agent's TLS files. Just after the authority was replaced, those files
// still contain the old authority, whose key may be stolen.
func (i *Issuer) AuthoritySums(ctx context.Context) (sums [][]byte) {
	a, err := i.Authority(ctx)
	// The TLS files follow the authority only if the agent renews them itself.
	if err != nil || !i.Config.TLS.Renew {
		return i.Identity.AuthoritySums()
	}
	for _, c := range identity.Trusted(a.Certificates()) {
		sums = append(sums, identity.KeySum(c))
	}
	return sums
}

// compareWithActive reports whether a is newer than the active authority, which is also the case if none is
// active. It returns errOutdated if a is older.
func (i *Issuer) compareWithActive(a *identity.Authority) (isNewer bool, err error) {
	own := describeAuthority(a)
	active := i.activeAuthority()
	if active == nil {
		return true, nil
	}
	if catalog.SameAuthority(own, active) {
		return false, nil
	}
	// The time of the files is not enough, since restored files look new. So the signatures are checked, too.
	if !catalog.NewerAuthority(own, active) || a.ReplacedBy(active.GetKey(), i.knownAuthorityCerts()) {
		return false, errOutdated
	}
	return true, nil
}

// knownAuthorityCerts returns the certificates of authorities that came with this site's own certificate.
// Their signatures show which authority replaced which.
func (i *Issuer) knownAuthorityCerts() []*x509.Certificate {
	chain, err := join.ParseChain(i.Identity.Certificate().Certificate)
	if err != nil {
		return i.Identity.Authorities()
	}

	// chain[0] is the site's own certificate, and is left out.
	return append(chain[1:], i.Identity.Authorities()...)
}

// describeAuthority returns the description of an authority that the catalog distributes to all groups.
func describeAuthority(a *identity.Authority) *catalogv1.Authority {
	out := &catalogv1.Authority{Key: a.Key(), ChangedAt: timestamppb.New(a.Changed())}
	out.Trusted = sumsOf(identity.Trusted(a.Certificates()))
	return out
}

// sumsOf returns the sorted SHA-256 checksums of certificates.
func sumsOf(certs []*x509.Certificate) (sums [][]byte) {
	for _, c := range certs {
		sum := sha256.Sum256(c.Raw)
		sums = append(sums, sum[:])
	}
	slices.SortFunc(sums, slices.Compare)
	return sums
}

const (
	// authorityCheckEvery is how often the files of the authority are checked for changes.
	authorityCheckEvery = 2 * time.Second
	// maxCopyPause is the longest pause after no other member could send the active authority. The pause
	// starts at twice authorityCheckEvery, and doubles with each failure.
	maxCopyPause = 30 * time.Second
	// copyTimeout is the timeout for requesting the authority from one member.
	copyTimeout = 10 * time.Second
)

// AuthorityProblem returns why this agent issues no certificates although it should. It returns "" if there is
// no problem.
func (i *Issuer) AuthorityProblem() string {
	if p := i.authorityProblem.Load(); p != nil {
		return *p
	}
	return ""
}

// WatchAuthority keeps this agent's authority equal to that of the other members of headquarters, until ctx
// ends. When the local files change, it announces the new authority to all groups. When another member has
// newer files, it copies them.
func (i *Issuer) WatchAuthority(ctx context.Context) {
	pause := authorityCheckEvery
	for wait.Sleep(ctx, pause) {
		copyFailed := i.refreshAuthority(ctx)
		if ctx.Err() != nil {
			return
		}
		if copyFailed {
			pause = min(2*pause, maxCopyPause)
		} else {
			pause = authorityCheckEvery
		}
	}
}

// refreshAuthority compares the local files with the active authority once, and announces or replaces them.
func (i *Issuer) refreshAuthority(ctx context.Context) (copyFailed bool) {
	// Authority also announces the local files if they are newer.
	_, loadErr := i.Authority(ctx)
	needsCopy := errors.Is(loadErr, errOutdated) || i.lacksAuthority()
	if !needsCopy {
		i.setAuthorityProblem(ctx, loadErr)
		return false
	}

	// The other members would refuse to send the authority while the group has no leader, or does not list this
	// member.
	if !i.groupHasLeader() || i.Node.Catalog().Member(i.Config.Site) == nil {
		return false
	}
	copyErr := i.copyAuthority(ctx)
	i.setAuthorityProblem(ctx, copyErr)
	return copyErr != nil
}

// setAuthorityProblem stores err as the result of AuthorityProblem, and logs it if it is new. A nil err clears
// the problem. It does nothing after ctx has ended.
func (i *Issuer) setAuthorityProblem(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	text := wording.Error(err)
	if text != "" && text != i.AuthorityProblem() {
		i.Logger.Warn("this agent issues no certificates", "error", err)
	}
	i.authorityProblem.Store(&text)
}

// lacksAuthority reports whether the authority's directory has no CA certificate yet. It is for agents that
// are configured to have an authority.
func (i *Issuer) lacksAuthority() bool {
	_, err := os.Stat(filepath.Join(i.Config.Authority.Dir, identity.CACertFile))
	return errors.Is(err, fs.ErrNotExist)
}

// copyAuthority copies the active authority from the first other member of headquarters that can send it.
func (i *Issuer) copyAuthority(ctx context.Context) error {
	active := i.activeAuthority()
	if active == nil {
		return errors.New("no member of headquarters has an authority")
	}

	var errs []error
	for _, addr := range i.forwardAddresses() {
		res, err := i.requestAuthority(ctx, addr, nil /* have */)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %s", addr, wording.Of(err)))
			continue
		}

		if err := i.acceptCopy(ctx, res, active); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", addr, err))
			continue
		}

		i.Logger.Info("this agent issues certificates, too: it got the authority from another member", "address", addr)
		return nil
	}
	return fmt.Errorf("getting the current authority from another member: %w", errors.Join(errs...))
}

// acceptCopy installs the authority that another member has sent, after checking that it is the active one.
func (i *Issuer) acceptCopy(ctx context.Context, res *joinv1.CopyAuthorityResponse, active *catalogv1.Authority) error {
	files := identity.AuthorityFiles{
		Certificates: res.GetCertificates(),
		Key:          res.GetKey(),
		Retired:      res.GetRetired(),
	}
	authority, err := i.Identity.ParseAuthority(files, active.GetChangedAt().AsTime())
	if err != nil {
		return err
	}
	if !catalog.SameAuthority(describeAuthority(authority), active) {
		return errors.New("it has another authority than the current one")
	}
	return i.installAuthority(ctx, authority)
}

// installAuthority replaces the files of this agent's authority with a. It keeps the files in two cases:
//
//   - A person has put valid files there in the meantime. It then returns nil.
//   - The files contain an authority that is unrelated to a. The key of that authority may exist nowhere else, so it
//     returns an error.
func (i *Issuer) installAuthority(ctx context.Context, a *identity.Authority) error {
	if _, err := i.Authority(ctx); err == nil {
		return nil
	}

	dir := i.Config.Authority.Dir
	own, err := i.Identity.LoadAuthority(dir)
	if err == nil && !own.Related(a) {
		return fmt.Errorf("%s has another authority, which is older; move it away", dir)
	}
	return a.Write(dir)
}

// requestAuthority asks another member of headquarters for its authority. have describes the authority that
// the caller already knows. If the member has the same one, the response contains no files. Pass nil to get
// the files in any case.
func (i *Issuer) requestAuthority(
	ctx context.Context, addr string, have *catalogv1.Authority,
) (*joinv1.CopyAuthorityResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	conn, err := i.Peers.Conn(ctx, addr)
	if err != nil {
		return nil, err
	}
	return joinv1.NewJoinServiceClient(conn).CopyAuthority(ctx, &joinv1.CopyAuthorityRequest{Have: have})
}

// PeerHasAuthority reports whether the member of headquarters at addr has the active authority.
func (i *Issuer) PeerHasAuthority(ctx context.Context, addr string) (bool, error) {
	// A member without the active authority answers FailedPrecondition: see authorityFor.
	_, err := i.requestAuthority(ctx, addr, i.activeAuthority())
	if status.Code(err) == codes.FailedPrecondition {
		return false, nil
	}
	return err == nil, err
}

// CopyAuthority implements joinv1.JoinServiceServer. It sends the files of the authority, including its key,
// to another member of headquarters.
func (i *Service) CopyAuthority(
	ctx context.Context, req *joinv1.CopyAuthorityRequest,
) (*joinv1.CopyAuthorityResponse, error) {
	id, chain, ok := identity.PeerChain(ctx)
	isHeadquartersSite := ok && i.Config.Headquarters() && id.IsSite() && id.Group == i.Config.Group
	if !isHeadquartersSite {
		return nil, status.Error(codes.PermissionDenied, "only members of headquarters get the authority")
	}

	call := callOf(ctx, id, "CopyAuthority")
	authority, err := i.authorityFor(ctx, id, chain)
	if err != nil {
		if status.Code(err) == codes.PermissionDenied {
			call.Result = calls.Denied
			call.Message = status.Convert(err).Message()
			i.Calls.Begin(call)
		}
		return nil, err
	}

	if catalog.SameAuthority(describeAuthority(authority), req.GetHave()) {
		return &joinv1.CopyAuthorityResponse{}, nil
	}
	files, err := authority.Files()
	if err != nil {
		return nil, status.Error(codes.Internal, wording.Error(err))
	}

	endCall := i.Calls.Begin(call)
	endCall(calls.Done, "" /* message */)
	return &joinv1.CopyAuthorityResponse{Certificates: files.Certificates, Key: files.Key, Retired: files.Retired}, nil
}

// authorityFor returns the authority, if the caller with this ID and certificate chain may copy it.
//
// The TLS handshake is not enough proof. After an authority was replaced because its key was stolen, this
// agent still accepts certificates of the old authority until it has a new certificate itself. So the chain is
// verified again, against the active authority.
func (i *Service) authorityFor(
	ctx context.Context, id identity.ID, chain []*x509.Certificate,
) (*identity.Authority, error) {
	if err := i.checkMayCopy(ctx, id, chain[0]); err != nil {
		return nil, err
	}

	a, err := i.Authority(ctx)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition,
			i.Config.Site+" does not have the current authority: "+wording.Error(err))
	}
	if _, err := a.Verify(chain); err != nil {
		return nil, status.Error(codes.PermissionDenied,
			"the current authority does not accept the certificate: "+wording.Error(err))
	}
	return a, nil
}

// checkMayCopy returns an error unless a site is currently a member of headquarters, and its certificate is
// not revoked.
func (i *Service) checkMayCopy(ctx context.Context, id identity.ID, cert *x509.Certificate) error {
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := i.Node.Sync(syncCtx); err != nil {
		// In this text, "root" means the leader.
		return status.Error(codes.Unavailable, "headquarters has no root now: "+wording.Error(err))
	}

	m := i.Node.Catalog().Member(id.Site)
	if m == nil || m.GetRemoved() {
		return status.Errorf(codes.PermissionDenied, "%s is not a member of headquarters", id.Site)
	}
	if err := i.Refuse(id, cert); err != nil {
		return status.Error(codes.PermissionDenied, wording.Error(err))
	}
	return nil
}
