package issuer

import (
	"bytes"
	"context"
	"errors"
	"hash/fnv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

const (
	// renewCheckEvery is how often it is checked whether the certificate must be renewed.
	renewCheckEvery = 2 * time.Second
	// maxRenewPause is the longest pause after a failed attempt.
	maxRenewPause = time.Minute
	// maxIsolatedTime is how long a site may have no parent, or no root, before it renews its certificate in case the
	// others do not accept it any more.
	maxIsolatedTime = time.Minute
	// maxRenewSpread bounds the time over which sites renew after the authority has changed.
	maxRenewSpread = 30 * time.Second
	// confirmTime is how long headquarters waits for other agents to confirm or refute its clock.
	confirmTime = time.Minute
	// minServingValidity is how long the site's own certificate must still be valid to be good enough for its registry.
	// It is more than validity.NewFabric, so that a site that has just joined gets the longer certificate at once.
	minServingValidity = 180 * 24 * time.Hour
)

// Problem returns why this site's certificate was not renewed although it should be; "" if all is well.
func (i *Issuer) Problem() string {
	if p := i.renewalProblem.Load(); p != nil {
		return *p
	}
	return ""
}

// renewal is what the loop that renews a site's certificate remembers.
type renewal struct {
	wasRevoked         bool      // the certificate was revoked when it was last checked
	isolatedSince      time.Time // since when the site has had no parent or no root; zero: it has
	authorityChangedAt time.Time // since when another authority has been current; zero: it is the same
	renewedAt          time.Time // when the certificate was last renewed
	retryPause         time.Duration
}

// KeepCertificate renews this site's certificate until ctx ends: when two thirds of its lifetime are over, when the
// authority has changed, and when others may not accept it any more.
func (i *Service) KeepCertificate(ctx context.Context) {
	state := &renewal{}
	for {
		now := i.Env.Now()
		lifetime := i.Identity.Lifetime()
		pause := min(renewCheckEvery, lifetime/20)
		if reason := state.dueReason(i.Issuer, now, lifetime); reason != "" {
			err := i.RenewNow(ctx)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				i.Logger.Info("the certificate was renewed", "reason", reason, "not_after", i.Identity.NotAfter())
				i.renewalProblem.Store(nil)
				*state = renewal{renewedAt: time.Now()}
			} else {
				text := wording.Error(err)
				if i.Problem() != text && reason != reasonIsolated { // without a parent it is clear that this fails
					i.Logger.Warn("the certificate could not be renewed", "reason", reason, "error", err)
					i.renewalProblem.Store(&text)
				}
				state.retryPause = min(2*state.retryPause+time.Second, maxRenewPause, max(lifetime/20, time.Second))
				pause = max(pause, state.retryPause)
			}
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

// reasonIsolated is the reason of a renewal that may help.
const reasonIsolated = "no other agent accepts it"

// dueReason returns why the certificate must be renewed now; "": it need not.
func (r *renewal) dueReason(i *Issuer, now time.Time, lifetime time.Duration) string {
	cert := i.Identity.Certificate().Leaf
	notAfter := i.Identity.NotAfter()
	// Each certificate has its own moment, so that sites which joined together do not all ask together.
	h := fnv.New32a()
	_, _ = h.Write(cert.Raw)
	jitter := float64(h.Sum32()) / (1 << 32)
	if now.After(notAfter.Add(-lifetime/3 + time.Duration(jitter*float64(lifetime)/15))) {
		return "its lifetime is nearly over"
	}
	if now.Before(cert.NotBefore) && i.Env.ClockDoubt() == nil {
		return "it has not begun"
	}
	if now.Add(i.unconfirmedOffset()).After(notAfter) && time.Since(r.renewedAt) > confirmTime {
		return "it has ended by the clock of this machine, which may be right"
	}
	table := i.Node.Catalog().Access()
	revoked := isRevoked(table, i.Identity.ID(), identity.IssuedAt(cert))
	if r.wasRevoked && !revoked {
		return "its revocation was undone"
	}
	r.wasRevoked = revoked
	if !i.hasAuthorityChanged(table.GetAuthority()) {
		r.authorityChangedAt = time.Time{}
	} else if r.authorityChangedAt.IsZero() {
		r.authorityChangedAt = time.Now()
	}
	if !r.authorityChangedAt.IsZero() && time.Since(r.authorityChangedAt) >= time.Duration(jitter*float64(min(maxRenewSpread, lifetime/10))) {
		return "the authority has changed"
	}
	roster := i.Node.Roster()
	if roster.Root != "" && (i.Config.Headquarters() || roster.Parent != "") {
		r.isolatedSince = time.Time{}
		if _, has := i.Identity.RegistryCertificate(); !has && i.servesRegistry() && notAfter.Sub(now) < minServingValidity {
			return "the registry needs a certificate that outlasts an outage"
		}
	} else if r.isolatedSince.IsZero() {
		r.isolatedSince = time.Now()
	}
	if !r.isolatedSince.IsZero() && time.Since(r.isolatedSince) >= min(maxIsolatedTime, lifetime/10) {
		return reasonIsolated
	}
	return ""
}

// unconfirmedOffset returns for how long this member of headquarters may have been off, if nobody has told it. Its certificate
// must then be valid at both times. Otherwise no site could connect and tell it which one is right.
func (i *Issuer) unconfirmedOffset() time.Duration {
	if d := i.Env.ClockDoubt(); d != nil && d.RefutedBy == "" && i.Config.Headquarters() && time.Since(d.Began) >= confirmTime {
		return max(d.Offset, 0)
	}
	return 0
}

// servesRegistry reports whether clients of the embedded registry rely on the hosts in this site's certificate.
func (i *Issuer) servesRegistry() bool {
	r := i.Config.Registry
	return r.Auth.Enabled() && r.TLS.Cert == "" && len(hosts.Of(i.Identity.Certificate().Leaf)) > 0
}

// hasAuthorityChanged reports whether this site has a certificate from another authority than the current one, or trusts
// others.
func (i *Issuer) hasAuthorityChanged(active *catalogv1.Authority) bool {
	if active == nil {
		return false
	}
	cert := i.Identity.Certificate().Leaf
	own := &catalogv1.Authority{Key: cert.AuthorityKeyId, Trusted: sumsOf(i.Identity.Authorities())}
	return !catalog.SameAuthority(own, active)
}

// requestRenewal gets a new certificate. A member of headquarters that has no root asks the other members first, also if it has
// an authority: they may have changed to another one meanwhile, or have removed this site.
func (i *Service) requestRenewal(ctx context.Context, req *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	if i.Config.Authority.Dir != "" && i.Node.Roster().Root == "" {
		forwardCtx, cancel := context.WithTimeout(ctx, join.AskTimeout)
		defer cancel()
		res, err := forwardToOthers(forwardCtx, i.Issuer, func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
			return c.Renew(ctx, req)
		}, nil)
		if err == nil || status.Code(err) == codes.PermissionDenied {
			return res, err
		}
	}
	return i.Renew(ctx, req)
}

// RenewNow gets a new certificate and uses it.
func (i *Service) RenewNow(ctx context.Context) error {
	req, err := join.NewRenewal(i.Identity.Certificate())
	if err != nil {
		return err
	}
	req.Time = timestamppb.New(i.Env.Machine())
	res, err := i.requestRenewal(ctx, req)
	if err != nil {
		return err
	}
	chain, err := join.ParseChain(res.GetChain())
	if err != nil {
		return err
	}
	authorities, err := join.ParseChain(res.GetAuthorities())
	if err != nil {
		return err
	}
	old := i.Identity.Certificate().Leaf
	if chain[0].Equal(old) {
		return nil
	}
	isOldUsable := i.Env.Now().Before(old.NotAfter) && bytes.Equal(old.AuthorityKeyId, chain[0].AuthorityKeyId)
	if i.servesRegistry() && len(hosts.Of(chain[0])) == 0 && isOldUsable {
		return errors.New("an older agent of headquarters would drop the host names of the registry; upgrade it")
	}
	if err := i.Identity.Renew(chain, authorities); err != nil {
		return err
	}
	i.Peers.Renewed()
	i.Identity.Recheck() // an authority may not be trusted any more
	if !i.servesRegistry() {
		return nil
	}
	return i.Identity.RenewForRegistry(res.GetRegistryCertificate())
}
