package problem

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// calm is how long a site can be behind and still count as healthy: each push makes all sites late for a
// moment.
const calm = time.Minute

func goesWell(state states.Site, lagSeconds float64) bool {
	switch state {
	case states.Synced, states.Witness, states.Syncing:
		return true
	}
	return state == states.Behind && lagSeconds < calm.Seconds()
}

// Healthy reports whether nothing fails at a site, or is about to.
func (s Site) Healthy(now *time.Time) bool {
	return !slices.ContainsFunc(s.Problems("", now), func(p Problem) bool {
		return p.Severity == Error || p.Severity == Warning
	})
}

// Healthy reports whether a group and all its sites are healthy.
func (g Group) Healthy(now *time.Time) bool {
	return goesWell(g.State, g.LagSeconds) && !slices.ContainsFunc(g.Sites, func(s Site) bool { return !s.Healthy(now) })
}

// HasOwnProblem reports whether a group has a problem that none of its sites explains, such as a foreign epoch. That affects
// all of them: they match the group's catalog, but not that of headquarters.
func (g Group) HasOwnProblem() bool {
	explains := func(s Site) bool { return !goesWell(s.State, s.LagSeconds) }
	return !goesWell(g.State, g.LagSeconds) && !slices.ContainsFunc(g.Sites, explains)
}

// Problems returns the problems of one site, whether or not they are effects of others.
func (s Site) Problems(group string, now *time.Time) (out []Problem) {
	if !goesWell(s.State, s.LagSeconds) {
		out = append(out, s.stateProblem(group))
	}
	for _, r := range s.Others {
		out = append(out, asNotice(s.reportedProblem(group, r)))
	}
	out = slices.Concat(out, s.expiryProblems(group, now), s.diskProblems(), s.settingProblems(group))
	for i := range out {
		out[i].Subject = Subject{Group: group, Site: s.Name}
	}
	return out
}

func (s Site) stateProblem(group string) Problem { return s.reportedProblem(group, s.Reason) }

func (s Site) reportedProblem(group string, r Reason) Problem {
	return Problem{Cause: cmp.Or(r.Cause, causeOfState(s.State)), Severity: Error,
		Subject: Subject{Group: group, Site: s.Name}, State: string(s.State), Since: r.Since, Summary: r.Summary, Fix: r.Fix}
}

// causeOfState returns the cause for a state that was reported without one.
func causeOfState(state states.Site) string {
	if state == "" || state == states.SiteUnknown {
		return cause.Unheard
	}
	return string(state)
}

func (s Site) settingProblems(group string) (out []Problem) {
	if s.FaultySettings {
		out = append(out, Problem{Cause: cause.SettingsFaulty, Severity: Decision,
			Summary: sentence.Quote("the settings have faults"), Command: "fanoutctl tree " + group})
	}
	if s.RegistryOpen {
		p := Problem{Cause: cause.RegistryOpen, Severity: Decision, Since: s.RegistryOpenSince,
			Summary: sentence.Quote("everybody can push to the registry"), Command: "fanoutctl tree " + group}
		p.Fix = sentence.New("fix-registry-open",
			"set registry: {auth: {htpasswd: FILE}} in its configuration, and check it with fanoutctl doctor")
		out = append(out, p)
	}
	if s.ExistingImages {
		out = append(out, Problem{Cause: cause.ExistingImages, Severity: Decision, Since: s.ExistingSince,
			Summary: sentence.Quote("images from before fanout are not published"), Command: "fanoutctl publish --existing --dry-run"})
	}
	return out
}

var severities = map[notice.Level]Severity{notice.Early: Advice, notice.Due: Warning, notice.Over: Error}

// diskProblems returns the disks that are nearly full, unless the site's state already says that they are full.
func (s Site) diskProblems() (out []Problem) {
	add := func(d *Disk, cause, what string) {
		if d == nil {
			return
		}
		level := notice.ReportedDisk(d.Free, d.Total)
		if level == notice.None {
			return
		}
		p := Problem{Cause: cause, Severity: severities[level], Args: map[string]string{"free": phrase.Bytes(d.Free)},
			Summary: sentence.Quote(what + " has only " + phrase.Bytes(d.Free) + " free")}
		p.Fix = sentence.New("fix-disk-low", "enlarge the disk, or keep fewer images there")
		if !d.LowSince.IsZero() {
			p.Since = new(d.LowSince)
		}
		out = append(out, p)
	}
	oneDisk := s.Disk.looksLike(s.RegistryDisk)
	dataFull := s.Reason.Cause == cause.DiskFull
	registryFull := s.Reason.Cause == cause.RegistryDisk || s.Reason.Cause == cause.ImageDoesNotFit
	if oneDisk {
		dataFull = dataFull || registryFull
	}
	if !dataFull {
		add(s.Disk, cause.DiskLow, "its disk")
	}
	if !registryFull && !oneDisk {
		add(s.RegistryDisk, cause.RegistryDiskLow, "its registry's disk")
	}
	return out
}

// looksLike reports whether two measurements seem to be of one file system.
func (d *Disk) looksLike(other *Disk) bool {
	return d != nil && other != nil && d.Free == other.Free && d.Total == other.Total
}

// expiring has the texts for each thing that ends.
var expiring = map[notice.Kind]struct {
	cause     string
	what, fix *sentence.Sentence
}{
	notice.Fabric: {cause.CertificateExpires, sentence.New("the-certificate", "its certificate"),
		sentence.New("fix-certificate-expires",
			"run fanoutctl doctor there if it should renew itself; otherwise put a new one into the file of tls.cert")},
	notice.HTTP: {cause.HTTPCertificateExpires, sentence.New("the-http-certificate", "the certificate of its web page"),
		sentence.New("fix-http-certificate-expires", "put a new certificate into the file of http.tls.cert")},
	notice.Registry: {cause.RegistryCertificateExpires, sentence.New("the-registry-certificate", "the certificate of its registry"),
		sentence.New("fix-registry-certificate-expires", "put a new certificate into the file of registry.tls.cert")},
	notice.Account: {cause.AccountExpires, sentence.New("the-account", "its robot account in Harbor"),
		sentence.New("fix-account-expires", "extend the account in Harbor, or run fanoutctl harbor setup there")},
	notice.Authority: {cause.AuthorityExpires, sentence.New("the-authority", "the certificate authority"),
		sentence.New("fix-authority-expires",
			"run fanoutctl ca rotate at headquarters; with your own authority, add the next one to tls.ca of all agents")},
	notice.SigningKey: {cause.SigningKeyExpires, sentence.New("the-signing-key", "the signing key"),
		sentence.New("fix-signing-key-expires",
			"run fanoutctl trust renew with the root key, and copy the file of trust.key to all agents of headquarters")},
}

// problems returns one problem if the end is near or over, and otherwise none.
func (e Expiry) problems(kind notice.Kind, now *time.Time) []Problem {
	if e.NotAfter.IsZero() || now == nil {
		return nil
	}
	left, lifetime := e.NotAfter.Sub(*now), time.Duration(e.LifetimeSeconds)*time.Second
	level, texts := kind.Level(left, lifetime), expiring[kind]
	if level == notice.None {
		return nil
	}
	p := Problem{Cause: texts.cause, Severity: severities[level], Since: new(e.NotAfter.Add(-kind.Period(lifetime))),
		Args: map[string]string{"end": e.NotAfter.Format(time.RFC3339)}, end: e.NotAfter,
		Summary: sentence.New("has-expired", "%s has expired", texts.what), Fix: texts.fix}
	if level != notice.Over {
		p.Summary, p.Command = sentence.New("expires-in", "%s expires in %s", texts.what, phrase.Span(left)), "fanoutctl doctor"
	}
	return []Problem{p}
}

// expiryProblems returns what ends at this site alone.
func (s Site) expiryProblems(group string, now *time.Time) (out []Problem) {
	for _, p := range s.Certificate.problems(notice.Fabric, now) {
		expired := p.Severity == Error
		switch {
		case expired && s.Reason.Cause != cause.Ended:
			out = append(out, p)
		case !expired && !s.CertificateRenews:
			p.Command = "fanoutctl ca issue --ca-dir DIR --out DIR --group " + group + " --site " + s.Name
			out = append(out, p)
		}
	}
	return slices.Concat(out, s.HTTPCertificate.problems(notice.HTTP, now),
		s.RegistryCertificate.problems(notice.Registry, now), s.Account.problems(notice.Account, now))
}

// sharedProblems returns what ends at this site and at others together. A silent site may have missed the renewal.
func (s Site) sharedProblems(group string, now *time.Time) []Problem {
	if s.State.Silent() {
		return nil
	}
	out := append(s.Authority.problems(notice.Authority, now), s.SigningKey.problems(notice.SigningKey, now)...)
	for i := range out {
		out[i].Subject = Subject{Group: group}
	}
	return out
}
