package diagnose

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/identity"
)

// checkConfig checks the configuration file: whether the agent could start with it again, whether it has
// changed since the start, and whether it contains questionable values.
func (d *Doctor) checkConfig() []Check {
	const name = "configuration"
	var checks []Check
	if d.File != nil {
		if cfg, err := d.File.Load(); err != nil {
			checks = append(checks, Warn(name, "the agent would not start again: "+wording.FirstLine(err.Error()),
				"correct the file, and check it with fanoutd --check"))
		} else if setup.NeedsRestart(d.Config, cfg) {
			checks = append(checks, Warn(name, "the file has changed since the agent started", "restart the agent"))
		}
	}

	if err := setup.CheckUsers(d.Config.Registry.Auth.Htpasswd); err != nil {
		checks = append(checks, Warn(name, "the earlier passwords still work, and the agent would not start again: "+
			wording.FirstLine(err.Error()), "correct that file, and let the agent's user read it"))
	}

	if keys := d.Config.NotInForce(); len(keys) > 0 {
		checks = append(checks, Warn(name, "this version ignores "+strings.Join(keys, ", "),
			"remove these keys from the file"))
	}
	for _, w := range setup.Warnings(d.Config) {
		// Warnings that have a cause appear in the list of problems instead.
		if w.Cause == "" {
			checks = append(checks, Warn(name, w.Problem, w.Fix))
		}
	}

	if len(checks) == 0 {
		checks = append(checks, pass(name, "the agent runs with what the file says"))
	}
	return checks
}

// withFaults adds a failed check for each fault, which is a setting that can't do what its author meant. The
// name of the check is the kind of file that contains the setting.
func (d *Doctor) withFaults(checks []Check) []Check {
	for _, f := range d.Faults.All() {
		// Use Fail and not Warn, since scripts rely on the exit code to notice a fault.
		checks = replacePassed(checks, Fail(f.FileKind, f.Text, f.Fix).withCause(cause.SettingsFaulty))
	}
	return checks
}

// checkUnusedSettings warns about the parts of headquarters' budgets, policies, plans and grants that
// currently select nothing. It also warns about subscriptions of the groups below that select nothing.
func (d *Doctor) checkUnusedSettings() (checks []Check) {
	snap := d.Node.Catalog()
	fabric := faults.FabricOf(snap, d.Config.Group)
	for _, text := range slices.Concat(fabric.Budgets(snap.Budgets()), fabric.Policies(), fabric.Plans(), fabric.Access()) {
		checks = append(checks, Warn("likely mistakes", text,
			"unless that is intended, correct the file and apply it again"))
	}
	for _, text := range fabric.Subscriptions() {
		checks = append(checks, Warn("likely mistakes", text,
			"unless that is intended, correct the configuration of all agents of these groups, and restart them"))
	}
	return checks
}

// checkRolloutAddresses warns if rollouts.checks is not set. Anybody who starts a rollout can then use its
// automatic checks to make headquarters send requests to any address.
func (d *Doctor) checkRolloutAddresses() Check {
	const name = "checks of rollouts"
	switch {
	case d.Config.Rollouts.Checks != nil:
		return pass(name, "they may ask only addresses in rollouts.checks")
	case d.Identity == nil: // no TLS
		return pass(name, "they may ask any address; without TLS, only users of this machine can start a rollout")
	}
	return Warn(name, "whoever starts a rollout can make this agent ask any address that it reaches",
		"set rollouts.checks to the addresses that plans need, such as [https://metrics.example.com]; [] allows none")
}

// checkCertificates checks the expiry of this site's certificate, of the CA, and of the certificates in
// http.tls and registry.tls.
func (d *Doctor) checkCertificates(now time.Time) (out []Check) {
	if usesTLS := d.Identity != nil; usesTLS {
		authority := checkCertificateFile("certificate authority", d.Config.TLS.CA, notice.Authority, now)
		out = append(out, d.checkOwnCertificate(now), authority.withCause(cause.AuthorityExpires))
	} else {
		out = append(out, pass("certificate", "no TLS: only loopback addresses are used"))
	}

	if file := d.Config.HTTP.TLS.Cert; file != "" {
		c := checkCertificateFile("http.tls certificate", file, notice.HTTP, now)
		out = append(out, c.withCause(cause.HTTPCertificateExpires))
	}
	if file := d.Config.Registry.TLS.Cert; file != "" {
		c := checkCertificateFile("registry.tls certificate", file, notice.Registry, now)
		out = append(out, c.withCause(cause.RegistryCertificateExpires))
	}
	return out
}

// checkCertificateFile checks the expiry of the certificate in a file. If the expiry is a problem, applyProblems
// turns the passed check into a warning or a failure. It drops the fix of a check that still passes.
func checkCertificateFile(name, file string, kind notice.Kind, now time.Time) Check {
	check, problems := readCertificate(name, file, kind, now)
	return applyProblems(check, problems)
}

// checkOwnCertificate checks whether the certificate of this site is revoked, is not valid yet, or is about to
// expire.
func (d *Doctor) checkOwnCertificate(now time.Time) Check {
	const name = "certificate"
	// Refuse returns the error with which this agent would refuse a peer that has this certificate.
	if err := d.Issuer.Refuse(d.Identity.ID(), d.Identity.Certificate().Leaf); err != nil {
		fix := overview.FixRevoked(d.Config.Group, d.Config.Site).GetText()
		return Fail(name, err.Error(), fix).withCause(cause.Revoked)
	}
	if why := ClockBehind(d.Env, d.Identity); why != "" {
		return Fail(name, why, "check the date here, and correct it with NTP; if it is right, the certificate was issued "+
			"while the clock of headquarters was ahead: correct that one, and wait until the certificate is renewed or begins")
	}

	if d.Config.TLS.Renew {
		return checkRenewal(d.Issuer.Problem(), d.Identity.NotAfter(), now)
	}

	// A person must renew this certificate. The check already has a fix if the file can't be read.
	c, problems := readCertificate(name, d.Config.TLS.Cert, notice.Fabric, now)
	c.Fix = cmp.Or(c.Fix, "renew "+d.Config.TLS.Cert+"; the agent reads it again by itself, or on SIGHUP")
	return applyProblems(c.withCause(cause.CertificateExpires), problems)
}

// ClockBehind returns an explanation if the site's certificate is not valid yet, which suggests that this
// machine's clock is behind. It returns "" if the certificate has begun, or if the agent already doubts its
// clock.
func ClockBehind(e *env.Env, id *identity.Source) string {
	begins := id.Certificate().Leaf.NotBefore
	now := e.Now()
	if now.Before(begins) && e.ClockDoubt() == nil {
		return fmt.Sprintf("the clock of this machine shows %s, and the certificate begins at %s",
			now.UTC().Format(time.RFC3339), begins.UTC().Format(time.RFC3339))
	}
	return ""
}

// readCertificate reads the first certificate in a file. If the file contains several authorities, it takes
// the one that expires last.
//
// It returns a check that describes the certificate, and the problems with its expiry, which the caller
// combines with applyProblems. The check itself fails only if no certificate can be read from the file.
func readCertificate(name, file string, kind notice.Kind, now time.Time) (Check, []problem.Problem) {
	certs, err := serving.ReadCertificates(file)
	if err != nil {
		return Fail(name, err.Error(), "put a certificate into "+file), nil
	}

	chosen := chooseCertificate(certs)
	if chosen == nil {
		return Fail(name, file+" has no certificate", "put a certificate into "+file), nil
	}

	lifetime := chosen.NotAfter.Sub(chosen.NotBefore)
	problems := problem.OfExpiry(kind, chosen.NotAfter, lifetime, now)
	return pass(name, file+" "+describeValidity(chosen.NotAfter, now)), problems
}

// chooseCertificate returns the first certificate, or nil if there is none. If that is an authority, it returns the
// authority that expires last.
func chooseCertificate(certs []*x509.Certificate) *x509.Certificate {
	if len(certs) == 0 {
		return nil
	}
	chosen := certs[0]
	if !chosen.IsCA {
		return chosen
	}

	for _, cert := range certs[1:] {
		if cert.IsCA && cert.NotAfter.After(chosen.NotAfter) {
			chosen = cert
		}
	}
	return chosen
}

// describeValidity describes when a certificate or a key expires, or when it expired.
func describeValidity(end, now time.Time) string {
	if now.Before(end) {
		return "is valid until " + end.UTC().Format(time.RFC3339)
	}
	return "expired at " + end.UTC().Format(time.RFC3339)
}

// checkRenewal checks a certificate that the agent renews by itself. end is when it expires. failure is why the
// last renewal failed, or "" if that renewal succeeded.
func checkRenewal(failure string, end, now time.Time) Check {
	check := pass("certificate", "it "+describeValidity(end, now)+"; it renews itself").withCause(cause.CertificateExpires)
	renewalFails := failure != ""
	if !renewalFails && now.Before(end) {
		return check // a near expiry is no problem while the renewal works
	}

	if renewalFails {
		check.State = CheckWarn
		check.Detail = "it " + describeValidity(end, now) + " and can't be renewed now: " + failure
	}
	check.Fix = "make sure that this agent reaches a group above; a site that was revoked or removed joins again with a new token"
	return applyProblems(check, problem.OfExpiry(notice.Fabric, end, 0 /* lifetime */, now))
}

// checkDisk checks the disk of dataDir: whether the raft log can be written, and how much space is free. It
// rounds the space in the same way as the site's reports.
func (d *Doctor) checkDisk() Check {
	const name = "disk"
	dir := d.Config.DataDir
	if err := d.Node.DiskTrouble(); err != nil {
		t := d.Explainer.ExplainWithError(err)
		return Fail(name, "the raft log can't be written: "+t.GetSummary(), t.GetMend()).
			withError(err).withCause(causes.Exact(t))
	}

	disk := local.DiskOf(d.Env, dir)
	if disk == nil {
		return Warn(name, "the free space of "+dir+" can't be determined", "check it with df")
	}

	used, limit := d.Spool.Usage()
	text := fmt.Sprintf("%s has %s left; the spool uses %s of %s", dir, phrase.Bytes(disk.GetFree()),
		phrase.Bytes(used), phrase.Bytes(limit))
	if unfinished := d.unfinishedBytes(); unfinished > 0 {
		text += ", and unfinished layers take another " + phrase.Bytes(unfinished)
	}

	c := pass(name, text)
	c.Fix = "free space on the disk of " + dir + ", enlarge it, or keep fewer images there"
	return applyProblems(c.withCause(cause.DiskLow), problem.OfDisk(disk))
}

// unfinishedBytes returns the space of the blobs in the spool that do not count towards its limit.
func (d *Doctor) unfinishedBytes() (bytes int64) {
	for _, blob := range d.Spool.List() {
		if blob.Exempt {
			bytes += blob.Received
		}
	}
	return bytes
}
