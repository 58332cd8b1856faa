package issuer

import (
	"bytes"
	"context"
	"crypto/x509"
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
	// renewCheckEvery is how often the agent checks whether its certificate must be renewed.
	renewCheckEvery = 2 * time.Second
	// maxRenewPause is the longest pause after a failed attempt.
	maxRenewPause = time.Minute
	// maxIsolatedTime is how long a site may have no parent, or no leader, before it renews its certificate.
	// The reason for the isolation may be that other agents no longer accept the certificate.
	maxIsolatedTime = time.Minute
	// maxRenewSpread is the longest time over which the sites spread their renewals after the authority has
	// changed.
	maxRenewSpread = 30 * time.Second
	// confirmTime is how long headquarters waits for other agents to confirm or refute its machine's clock,
	// when it doubts that clock.
	confirmTime = time.Minute
	// minServingValidity is how long the site's own certificate must still be valid to serve as the
	// certificate of its registry. With less time left, the site renews to get a separate registry
	// certificate, which lasts longer. The value exceeds validity.NewFabricLifetime, so that a site that has
	// just joined does this at once.
	minServingValidity = 180 * 24 * time.Hour
)

// Problem returns why this site's certificate was not renewed although it is due. It returns "" if there is no
// problem.
func (i *Issuer) Problem() string {
	if p := i.renewalProblem.Load(); p != nil {
		return *p
	}
	return ""
}

// renewal is the state of the loop that renews this site's certificate. Its times are from the monotonic
// clock.
type renewal struct {
	// wasRevoked is true if the certificate was revoked at the last check.
	wasRevoked bool
	// isolated is true while the site has no parent or no leader.
	isolated timedFlag
	// authorityChanged is true while the active authority (the fabric's CA) is not the one that the site uses.
	authorityChanged timedFlag
	// renewedAt is when the certificate was last renewed.
	renewedAt time.Time
	// retryPause is the pause after the last failed attempt. It grows with each failure.
	retryPause time.Duration
}

// timedFlag is a boolean that remembers since when it has been true.
type timedFlag struct {
	// since is zero while the flag is false.
	since time.Time
}

func (f *timedFlag) set(value bool) {
	if !value {
		f.since = time.Time{}
	} else if f.since.IsZero() {
		f.since = time.Now()
	}
}

// hasLasted reports whether the flag has been true for at least d.
func (f *timedFlag) hasLasted(d time.Duration) bool {
	return !f.since.IsZero() && time.Since(f.since) >= d
}

// KeepCertificate renews this site's certificate whenever that is due, until ctx ends. It is due when two
// thirds of the lifetime are over, when the authority has changed, and when other agents may no longer accept
// the certificate.
func (i *Service) KeepCertificate(ctx context.Context) {
	state := &renewal{}
	for {
		now := i.Env.Now()
		lifetime := i.Identity.Lifetime()
		// The lifetime may be very short. So each wait, here and in dueReason, is also limited to a fraction
		// of the lifetime.
		pause := min(renewCheckEvery, lifetime/20)

		if reason := state.dueReason(i.Issuer, now, lifetime); reason != "" {
			err := i.RenewNow(ctx)
			if ctx.Err() != nil {
				return
			}
			i.reportRenewal(reason, err)

			if err == nil {
				*state = renewal{renewedAt: time.Now()}
			} else {
				longestPause := min(maxRenewPause, max(lifetime/20, time.Second))
				state.retryPause = min(2*state.retryPause+time.Second, longestPause)
				pause = max(pause, state.retryPause)
			}
		}

		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

// reportRenewal logs the result of an attempt to renew the certificate, and updates [Issuer.Problem].
func (i *Issuer) reportRenewal(reason string, err error) {
	if err == nil {
		i.Logger.Info("the certificate was renewed", "reason", reason, "not_after", i.Identity.NotAfter())
		i.renewalProblem.Store(nil)
		return
	}
	if reason == reasonIsolated {
		return // such a renewal is expected to fail
	}
	if text := wording.Error(err); text != i.Problem() {
		i.Logger.Warn("the certificate could not be renewed", "reason", reason, "error", err)
		i.renewalProblem.Store(&text)
	}
}

// reasonIsolated is the reason for a renewal by a site without a parent or a leader. Such a renewal is only a
// guess at what may help.
const reasonIsolated = "no other agent accepts it"

// dueReason returns why the certificate must be renewed now, or "" if no renewal is due. It also updates r
// with the current state of the site.
func (r *renewal) dueReason(i *Issuer, now time.Time, lifetime time.Duration) string {
	cert := i.Identity.Certificate().Leaf
	notAfter := i.Identity.NotAfter()
	jitter := jitterOf(cert)

	// Renew when a third of the lifetime is left, or up to a fifteenth of the lifetime later.
	renewAt := notAfter.Add(-lifetime/3 + time.Duration(jitter*float64(lifetime)/15))
	if now.After(renewAt) {
		return "its lifetime is nearly over"
	}

	// The certificate is not valid yet, by a clock that is not in doubt.
	if now.Before(cert.NotBefore) && i.Env.ClockDoubt() == nil {
		return "it has not begun"
	}
	// If the machine's clock has jumped ahead, now is the earlier time that the agent still believes. The machine
	// may be right, so its time counts too, but at most once in confirmTime.
	machineNow := now.Add(i.unconfirmedOffset())
	if machineNow.After(notAfter) && time.Since(r.renewedAt) > confirmTime {
		return "it has ended by the clock of this machine, which may be right"
	}

	table := i.Node.Catalog().Access()
	revoked := isRevoked(table, i.Identity.ID(), identity.IssuedAt(cert))
	if r.wasRevoked && !revoked {
		return "its revocation was undone"
	}
	r.wasRevoked = revoked

	// After a change of the authority, renew with a delay that differs from site to site.
	r.authorityChanged.set(i.hasAuthorityChanged(table.GetAuthority()))
	delay := time.Duration(jitter * float64(min(maxRenewSpread, lifetime/10)))
	if r.authorityChanged.hasLasted(delay) {
		return "the authority has changed"
	}

	isIsolated := i.isIsolated()
	r.isolated.set(isIsolated)
	if r.isolated.hasLasted(min(maxIsolatedTime, lifetime/10)) {
		return reasonIsolated
	}
	if isIsolated {
		return "" // the registry's certificate can wait until the site is connected
	}

	_, hasRegistryCert := i.Identity.RegistryCertificate()
	if !hasRegistryCert && i.servesRegistry() && notAfter.Sub(now) < minServingValidity {
		return "the registry needs a certificate that outlasts an outage"
	}
	return ""
}

// jitterOf returns a number from 0 to 1 that depends on a certificate. It delays the renewal, so that sites that
// joined together do not all renew together.
func jitterOf(cert *x509.Certificate) float64 {
	h := fnv.New32a()
	_, _ = h.Write(cert.Raw)
	return float64(h.Sum32()) / (1 << 32)
}

// isIsolated reports whether this site's group has no leader, or has lost the link to its parent group.
func (i *Issuer) isIsolated() bool {
	roster := i.Node.Roster()
	hasLeader := roster.Root != ""
	isAttached := i.Config.Headquarters() || roster.Parent != ""
	return !hasLeader || !isAttached
}

// unconfirmedOffset returns how far the machine's clock is ahead of the time that this agent believes. It returns 0
// unless this is a member of headquarters, and its clock has been in doubt for confirmTime without being refuted.
//
// For example, a machine starts with a clock that is a month ahead of the last known time. The clock may be wrong, or
// the machine may have been switched off for a month. So this member's certificate must be valid at both times.
// Otherwise no site could connect and report which time is right.
func (i *Issuer) unconfirmedOffset() time.Duration {
	doubt := i.Env.ClockDoubt()
	if doubt == nil || doubt.RefutedBy != "" {
		return 0
	}
	if !i.Config.Headquarters() || time.Since(doubt.Began) < confirmTime {
		return 0
	}
	return max(doubt.Offset, 0)
}

// servesRegistry reports whether clients of the embedded registry rely on the host names in this site's
// certificate. That is the case if the registry requires a login and has no certificate of its own.
func (i *Issuer) servesRegistry() bool {
	r := i.Config.Registry
	return r.Auth.Enabled() && r.TLS.Cert == "" && len(hosts.Of(i.Identity.Certificate().Leaf)) > 0
}

// hasAuthorityChanged reports whether this site's certificate is from an authority other than the active one,
// or whether the authorities that this site trusts differ from those in active.Trusted.
func (i *Issuer) hasAuthorityChanged(active *catalogv1.Authority) bool {
	if active == nil {
		return false
	}
	cert := i.Identity.Certificate().Leaf
	own := &catalogv1.Authority{Key: cert.AuthorityKeyId, Trusted: sumsOf(i.Identity.Authorities())}
	return !catalog.SameAuthority(own, active)
}

// requestRenewal requests a new certificate for this site. A member of headquarters that has no leader asks
// the other members first, even if it has an authority itself. They may have changed to another authority in
// the meantime, or may have removed this site.
func (i *Service) requestRenewal(ctx context.Context, req *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	mayHaveAuthority := i.Config.Authority.Dir != "" // only members of headquarters can set this
	if mayHaveAuthority && !i.hasLeader() {
		forwardCtx, cancel := context.WithTimeout(ctx, join.AskTimeout)
		defer cancel()
		forward := func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
			return c.Renew(ctx, req)
		}
		res, err := forwardToOthers(forwardCtx, i.Issuer, forward, nil /* errs */)
		if err == nil || status.Code(err) == codes.PermissionDenied {
			return res, err
		}
		// No other member has given a certificate or a refusal, so this member answers itself if it can.
	}
	return i.Renew(ctx, req)
}

// RenewNow requests a new certificate for this site, and starts to use it.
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
		return nil // the certificate is unchanged
	}
	// Refuse a certificate without the registry's host names, as long as the old certificate is usable.
	isOldUsable := i.Env.Now().Before(old.NotAfter) && bytes.Equal(old.AuthorityKeyId, chain[0].AuthorityKeyId)
	losesRegistryHosts := i.servesRegistry() && len(hosts.Of(chain[0])) == 0
	if losesRegistryHosts && isOldUsable {
		return errors.New("an older agent of headquarters would drop the host names of the registry; upgrade it")
	}

	if err := i.Identity.Renew(chain, authorities); err != nil {
		return err
	}
	i.Peers.Renewed()

	// An authority may not be trusted any more, so check the open connections again.
	i.Identity.Recheck()

	if !i.servesRegistry() {
		return nil
	}
	return i.Identity.RenewForRegistry(res.GetRegistryCertificate())
}
