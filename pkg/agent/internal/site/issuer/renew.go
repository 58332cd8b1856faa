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
	// renewCheck is how often it is checked whether the certificate must be renewed.
	renewCheck = 2 * time.Second
	// renewPause is the longest pause after a failed attempt.
	renewPause = time.Minute
	// lonelyAfter is how long a site may have no parent, or no root, before it renews its certificate in case the
	// others do not accept it any more.
	lonelyAfter = time.Minute
	// spread bounds the time over which sites renew after the authority has changed.
	spread = 30 * time.Second
	// confirmTime is how long headquarters waits for other agents to confirm or refute its clock.
	confirmTime = time.Minute
	// leastServing is how long the site's own certificate must still be valid to be good enough for its registry.
	// It is more than validity.NewFabric, so that a site that has just joined gets the longer certificate at once.
	leastServing = 180 * 24 * time.Hour
)

// Problem returns why this site's certificate was not renewed although it should be; "" if all is well.
func (i *Issuer) Problem() string {
	if p := i.problem.Load(); p != nil {
		return *p
	}
	return ""
}

// renewal is what the loop that renews a site's certificate remembers.
type renewal struct {
	revoked bool      // the certificate was revoked when it was last checked
	alone   time.Time // since when the site has had no parent or no root; zero: it has
	changed time.Time // since when another authority has been current; zero: it is the same
	last    time.Time // when the certificate was last renewed
	pause   time.Duration
}

// KeepCertificate renews this site's certificate until ctx ends: when two thirds of its lifetime are over, when the
// authority has changed, and when others may not accept it any more.
func (i *Service) KeepCertificate(ctx context.Context) {
	r := &renewal{}
	for {
		now := i.Env.Now()
		life := i.Identity.Lifetime()
		pause := min(renewCheck, life/20)
		if why := r.due(i.Issuer, now, life); why != "" {
			err := i.RenewNow(ctx)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				i.Logger.Info("the certificate was renewed", "reason", why, "not_after", i.Identity.NotAfter())
				i.problem.Store(nil)
				*r = renewal{last: time.Now()}
			} else {
				text := wording.Error(err)
				if i.Problem() != text && why != lonely { // without a parent it is clear that this fails
					i.Logger.Warn("the certificate could not be renewed", "reason", why, "error", err)
					i.problem.Store(&text)
				}
				r.pause = min(2*r.pause+time.Second, renewPause, max(life/20, time.Second))
				pause = max(pause, r.pause)
			}
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

// lonely is the reason of a renewal that may help.
const lonely = "no other agent accepts it"

// due returns why the certificate must be renewed now; "": it need not.
func (r *renewal) due(i *Issuer, now time.Time, life time.Duration) string {
	cert := i.Identity.Certificate().Leaf
	end := i.Identity.NotAfter()
	// Each certificate has its own moment, so that sites which joined together do not all ask together.
	h := fnv.New32a()
	_, _ = h.Write(cert.Raw)
	part := float64(h.Sum32()) / (1 << 32)
	if now.After(end.Add(-life/3 + time.Duration(part*float64(life)/15))) {
		return "its lifetime is nearly over"
	}
	if now.Before(cert.NotBefore) && i.Env.ClockDoubt() == nil {
		return "it has not begun"
	}
	if now.Add(i.unconfirmed()).After(end) && time.Since(r.last) > confirmTime {
		return "it has ended by the clock of this machine, which may be right"
	}
	table := i.Node.Catalog().Access()
	revoked := revokes(table, i.Identity.ID(), identity.IssuedAt(cert))
	if r.revoked && !revoked {
		return "its revocation was undone"
	}
	r.revoked = revoked
	if !i.changedAuthority(table.GetAuthority()) {
		r.changed = time.Time{}
	} else if r.changed.IsZero() {
		r.changed = time.Now()
	}
	if !r.changed.IsZero() && time.Since(r.changed) >= time.Duration(part*float64(min(spread, life/10))) {
		return "the authority has changed"
	}
	roster := i.Node.Roster()
	if roster.Root != "" && (i.Config.Headquarters() || roster.Parent != "") {
		r.alone = time.Time{}
		if _, has := i.Identity.RegistryCertificate(); !has && i.servesRegistry() && end.Sub(now) < leastServing {
			return "the registry needs a certificate that outlasts an outage"
		}
	} else if r.alone.IsZero() {
		r.alone = time.Now()
	}
	if !r.alone.IsZero() && time.Since(r.alone) >= min(lonelyAfter, life/10) {
		return lonely
	}
	return ""
}

// unconfirmed returns for how long this member of headquarters may have been off, if nobody has told it. Its certificate
// must then be valid at both times. Otherwise no site could connect and tell it which one is right.
func (i *Issuer) unconfirmed() time.Duration {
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

// changedAuthority reports whether this site has a certificate from another authority than the current one, or trusts
// others.
func (i *Issuer) changedAuthority(now *catalogv1.Authority) bool {
	if now == nil {
		return false
	}
	cert := i.Identity.Certificate().Leaf
	own := &catalogv1.Authority{Key: cert.AuthorityKeyId, Trusted: sumsOf(i.Identity.Authorities())}
	return !catalog.SameAuthority(own, now)
}

// renew gets a new certificate. A member of headquarters that has no root asks the other members first, also if it has
// an authority: they may have changed to another one meanwhile, or have removed this site.
func (i *Service) renew(ctx context.Context, req *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	if i.Config.Authority.Dir != "" && i.Node.Roster().Root == "" {
		octx, cancel := context.WithTimeout(ctx, join.AskTimeout)
		defer cancel()
		res, err := elsewhere(octx, i.Issuer, func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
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
	res, err := i.renew(ctx, req)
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
	usable := i.Env.Now().Before(old.NotAfter) && bytes.Equal(old.AuthorityKeyId, chain[0].AuthorityKeyId)
	if i.servesRegistry() && len(hosts.Of(chain[0])) == 0 && usable {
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
