package report

import (
	"context"
	"crypto/tls"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// accountInterval is how often Harbor is asked when the agent's robot account expires.
	accountInterval = time.Hour
	// accountRetry replaces accountInterval while Harbor is down, and while there is a warning about the
	// expiry, so that a renewal is noticed soon.
	accountRetry = time.Minute
	// accountTimeout limits the time for the requests of one check.
	accountTimeout = 30 * time.Second
)

// Expiring contains what Health needs in order to report the certificates, keys and accounts that expire. The
// report contains only their dates. Its readers decide when to warn.
type Expiring struct {
	// Certificates maps the kind of a listener, such as the web page or the embedded registry, to a function
	// that returns its certificate. A function or its result may be nil.
	Certificates map[string]func() *tls.Certificate
	// Harbor returns the client for the site's Harbor. The client is nil if the registry is not a Harbor.
	Harbor func() (*harbor.Client, error)
	// NoteRobot is called with the agent's robot account whenever that account was read.
	NoteRobot func(*harbor.Robot)

	// account is the expiry of the robot account. It is nil if no expiry is known.
	account atomic.Pointer[treev1.Expiry]
	// authority caches the result of authorityExpiry. Only Health.Run uses it.
	authority *treev1.Expiry
}

// unknownLifetime is the lifetime in an entry that gives only the end of the validity.
const unknownLifetime time.Duration = 0

// newExpiry returns an entry for a report. lifetime is the total time of validity, or unknownLifetime.
func newExpiry(kind notice.Kind, end time.Time, lifetime time.Duration) *treev1.Expiry {
	return &treev1.Expiry{Kind: string(kind), NotAfter: timestamppb.New(end), LifetimeSeconds: int64(lifetime.Seconds())}
}

// expiries returns everything that expires at this site, in a fixed order.
func (r *Health) expiries() (out []*treev1.Expiry) {
	if r.Identity != nil {
		lifetime := r.Identity.Lifetime()
		if renewalFails := r.Config.TLS.Renew && r.Issuer.Problem() != ""; renewalFails {
			// Readers warn later about a certificate with a short lifetime. But after a failed renewal the warning
			// must not wait, so hide the lifetime.
			lifetime = unknownLifetime
		}
		out = append(out, newExpiry(notice.Fabric, r.Identity.NotAfter(), lifetime), r.authorityExpiry())
	}

	for _, kind := range []notice.Kind{notice.HTTP, notice.Registry} {
		load := r.Expiring.Certificates[string(kind)]
		if load == nil {
			continue
		}
		if c := load(); c != nil && c.Leaf != nil {
			out = append(out, newExpiry(kind, c.Leaf.NotAfter, c.Leaf.NotAfter.Sub(c.Leaf.NotBefore)))
		}
	}

	// The version is 0 if records are not signed.
	if keys := r.Node.TrustStatus(); keys.Version > 0 {
		out = append(out, newExpiry(notice.SigningKey, keys.Ends, unknownLifetime))
	}
	if account := r.Expiring.account.Load(); account != nil {
		out = append(out, account)
	}
	return out
}

// authorityExpiry returns the expiry of the certificate authority. It reads the authority's file, which has
// the lifetime, only when the authority has changed.
func (r *Health) authorityExpiry() *treev1.Expiry {
	end := r.Identity.AuthorityNotAfter()
	if known := r.Expiring.authority; known != nil && known.GetNotAfter().AsTime().Equal(end) {
		return known
	}

	r.Expiring.authority = newExpiry(notice.Authority, end, authorityLifetime(r.Config.TLS.CA, end))
	return r.Expiring.authority
}

// authorityLifetime looks in a file for the certificate that expires at the time end, and returns its lifetime.
// It returns 0 if it finds no such certificate.
func authorityLifetime(file string, end time.Time) (lifetime time.Duration) {
	certs, _ := serving.ReadCertificates(file) // doctor reports a file that can't be read
	for _, c := range certs {
		if c.NotAfter.Equal(end) {
			lifetime = end.Sub(c.NotBefore)
		}
	}
	return lifetime
}

// WatchAccount regularly asks Harbor when the agent's robot account expires, until ctx ends. It returns at
// once if there is no client for a Harbor.
func (r *Health) WatchAccount(ctx context.Context) {
	client, err := r.Expiring.Harbor()
	if client == nil || err != nil {
		return // the registry is not a Harbor, or the registry's checks report the error
	}

	pause := accountRetry
	for wait.Sleep(ctx, pause) {
		pause = r.refreshAccount(ctx, client)
	}
}

// refreshAccount updates the expiry of the robot account, and returns the time until the next update.
func (r *Health) refreshAccount(ctx context.Context, client *harbor.Client) (pause time.Duration) {
	if isDown := r.Checks.State().Err != nil; isDown {
		return accountRetry
	}

	expiry, err := r.accountExpiry(ctx, client)
	if err != nil {
		return accountInterval // keep the last answer; doctor explains why Harbor does not answer
	}
	r.Expiring.account.Store(expiry)
	if expiry == nil {
		return accountInterval
	}

	// Ask more often during the period in which the expiry causes a warning.
	timeLeft := -r.Env.Since(expiry.GetNotAfter().AsTime())
	lifetime := time.Duration(expiry.GetLifetimeSeconds()) * time.Second
	if timeLeft < notice.Account.Period(lifetime) {
		return accountRetry
	}
	return accountInterval
}

// accountExpiry asks Harbor when the agent's robot account expires. It returns nil if the account does not
// expire, or if this version of Harbor does not let the agent read its account.
func (r *Health) accountExpiry(ctx context.Context, client *harbor.Client) (*treev1.Expiry, error) {
	ctx, cancel := context.WithTimeout(ctx, accountTimeout)
	defer cancel()

	version, err := client.Version(ctx)
	if err != nil {
		return nil, err
	}

	// The agent can read its own account only if this version of Harbor has rights on robot accounts.
	const withWebhooks = false
	isAboutRobots := func(right harbor.Right) bool { return right.Resource == "robot" }
	if !slices.ContainsFunc(harborrights.For(version, withWebhooks), isAboutRobots) {
		return nil, nil
	}

	robot, err := client.OwnRobot(ctx)
	if err != nil || robot == nil {
		return nil, err
	}

	r.Expiring.NoteRobot(robot)
	if robot.Expiry().IsZero() {
		return nil, nil
	}
	lifetime := notice.AccountLifetime(robot.Duration, time.Until(robot.Expiry()))
	return newExpiry(notice.Account, robot.Expiry(), lifetime), nil
}
