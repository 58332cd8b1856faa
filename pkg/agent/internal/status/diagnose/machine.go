package diagnose

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/install/serving"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/identity"
)

// checkConfig checks the configuration file.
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
	if keys := d.Config.NotInForce(); len(keys) > 0 {
		checks = append(checks, Warn(name, "this version ignores "+strings.Join(keys, ", "),
			"remove these keys from the file"))
	}
	for _, w := range setup.Warnings(d.Config) {
		checks = append(checks, Warn(name, w.Problem, w.Fix))
	}
	if len(checks) == 0 {
		checks = append(checks, ok(name, "the agent runs with what the file says"))
	}
	return checks
}

// withFaults adds a failed check for each fault, and removes the successful checks of the same name.
func (d *Doctor) withFaults(checks []Check) []Check {
	for _, f := range d.Faults.All() {
		checks = slices.DeleteFunc(checks, func(c Check) bool { return c.Name == f.Of && c.State == CheckOK })
		checks = append(checks, Fail(f.Of, f.Text, f.Fix))
	}
	return checks
}

// checkUnused names the parts of headquarters' budgets, policies, plans and grants that select nothing now, and such
// subscriptions of the groups below.
func (d *Doctor) checkUnused() (checks []Check) {
	snap := d.Node.Catalog()
	f := faults.FabricOf(snap, d.Config.Group)
	for _, text := range slices.Concat(f.Budgets(snap.Budgets()), f.Policies(), f.Plans(), f.Access()) {
		checks = append(checks, Warn("likely mistakes", text,
			"unless that is intended, correct the file and apply it again"))
	}
	for _, text := range f.Subscriptions() {
		checks = append(checks, Warn("likely mistakes", text,
			"unless that is intended, correct the configuration of all agents of these groups, and restart them"))
	}
	return checks
}

// checkAllowed checks whether people who start a rollout can make headquarters ask any address.
func (d *Doctor) checkAllowed() Check {
	const name = "checks of rollouts"
	switch {
	case d.Config.Rollouts.Checks != nil:
		return ok(name, "they may ask only addresses in rollouts.checks")
	case d.Identity == nil:
		return ok(name, "they may ask any address; without TLS, only users of this machine can start a rollout")
	}
	return Warn(name, "whoever starts a rollout can make this agent ask any address that it reaches",
		"set rollouts.checks to the addresses that plans need, such as [https://metrics.example.com]; [] allows none")
}

// checkCertificates checks when the certificates end.
func (d *Doctor) checkCertificates(now time.Time) []Check {
	var out []Check
	if t := d.Config.TLS; d.Identity == nil {
		out = append(out, ok("certificate", "no TLS: only loopback addresses are used"))
	} else {
		own := checkCertificate(notice.Fabric, "certificate", t.Cert, now)
		if t.Renew {
			own = judgeRenewal("certificate", d.Issuer.Problem(), d.Identity.NotAfter(), now)
		}
		if why := ClockBehind(d.Env, d.Identity); why != "" {
			own = Fail("certificate", why, "check the date here, and correct it with NTP; if it is right, the certificate was "+
				"issued while the clock of headquarters was ahead: correct that one, and wait until the certificate is renewed or begins")
		}
		if err := d.Issuer.Refuse(d.Identity.ID(), d.Identity.Certificate().Leaf); err != nil {
			own = Fail("certificate", err.Error(), overview.FixRevoked(d.Config.Group, d.Config.Site).GetText())
		}
		out = append(out, own, checkCertificate(notice.Authority, "certificate authority", t.CA, now))
	}
	if t := d.Config.HTTP.TLS; t.Cert != "" {
		out = append(out, checkCertificate(notice.HTTP, "http.tls certificate", t.Cert, now))
	}
	if t := d.Config.Registry.TLS; t.Cert != "" {
		out = append(out, checkCertificate(notice.Registry, "registry.tls certificate", t.Cert, now))
	}
	return out
}

// ClockBehind returns a sentence if the certificate of a site has not begun by a clock that is believed, and otherwise "".
func ClockBehind(e *env.Env, id *identity.Source) string {
	if begins, now := id.Certificate().Leaf.NotBefore, e.Now(); now.Before(begins) && e.ClockDoubt() == nil {
		return fmt.Sprintf("the clock of this machine shows %s, and the certificate begins at %s",
			now.UTC().Format(time.RFC3339), begins.UTC().Format(time.RFC3339))
	}
	return ""
}

// checkCertificate checks the first certificate in a file. If the file has several authorities, it checks the one that is
// valid for longest.
func checkCertificate(kind notice.Kind, name, file string, now time.Time) Check {
	certs, err := serving.ReadCertificates(file)
	if err != nil {
		return Fail(name, err.Error(), "put a certificate into "+file)
	}
	var last *x509.Certificate
	for _, cert := range certs {
		if last == nil || cert.IsCA && last.IsCA && cert.NotAfter.After(last.NotAfter) {
			last = cert
		}
	}
	if last == nil {
		return Fail(name, file+" has no certificate", "put a certificate into "+file)
	}
	return judgeCertificate(kind, name, file, last.NotBefore, last.NotAfter, now)
}

// judgeRenewal checks a certificate that renews itself. problem is why that failed last; empty: it did not.
func judgeRenewal(name, problem string, until, now time.Time) Check {
	end := until.UTC().Format(time.RFC3339)
	fix := "make sure that this agent reaches a group above; a site that was revoked or removed joins again with a new token"
	switch {
	case problem == "" && now.Before(until):
		return ok(name, "valid until "+end+"; it renews itself")
	case now.Before(until):
		return Warn(name, "it expires at "+end+" and can't be renewed now: "+problem, fix)
	case problem == "":
		problem = "the first attempt is not over"
	}
	return Fail(name, "it expired at "+end+" and can't be renewed now: "+problem, fix)
}

// judgeCertificate checks a certificate by its validity. One with a short lifetime is renewed late in it.
func judgeCertificate(kind notice.Kind, name, file string, from, until, now time.Time) Check {
	left := until.Sub(now)
	fix := "renew " + file + "; the agent reads it again by itself, or on SIGHUP"
	switch {
	case left <= 0:
		return Fail(name, "it expired at "+until.UTC().Format(time.RFC3339), fix)
	case kind.Level(left, until.Sub(from)) != notice.None:
		return Warn(name, "it expires at "+until.UTC().Format(time.RFC3339), fix)
	}
	return ok(name, "valid until "+until.UTC().Format(time.RFC3339))
}

// checkDisk checks the free space of dataDir, and whether the spool can grow to its limit.
func (d *Doctor) checkDisk() Check {
	const name = "disk"
	dir := d.Config.DataDir
	if err := d.Node.DiskTrouble(); err != nil {
		t := d.Explainer.ExplainWithError(err)
		return Fail(name, "the raft log can't be written: "+t.GetSummary(), t.GetMend()).with(err)
	}
	left, total, known := d.Env.DiskSpace(dir)
	if !known {
		return Warn(name, "the free space of "+dir+" can't be determined", "check it with df")
	}
	used, limit := d.Spool.Usage()
	text := fmt.Sprintf("%s has %s left; the spool uses %s of %s", dir, phrase.Bytes(left), phrase.Bytes(used),
		phrase.Bytes(limit))
	switch {
	case left < local.MinFreeSpace:
		return Fail(name, text, "free space on the disk of "+dir)
	case left < limit-used:
		return Warn(name, text+", and can't grow that far",
			"free space on the disk of "+dir+", or lower limits.spool")
	case notice.Disk(left, total) != notice.None:
		return Warn(name, text, "enlarge the disk of "+dir+", or keep fewer images there")
	}
	return ok(name, text)
}
