package view

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// calm is how long a site can be behind and still count as healthy: each push makes all sites late for a
// moment.
const calm = time.Minute

func goesWell(state string, lagSeconds float64) bool {
	switch states.Site(state) {
	case states.Synced, states.Witness, states.Syncing:
		return true
	}
	return states.Site(state) == states.Behind && lagSeconds < calm.Seconds()
}

// healthy reports whether nothing fails at a site, or is about to.
func (m Member) healthy(now *time.Time) bool {
	return !slices.ContainsFunc(m.problems("", now), func(p Problem) bool {
		return p.Severity == SeverityError || p.Severity == SeverityWarning
	})
}

// healthy reports whether a group and all its sites are healthy.
func (g Group) healthy(now *time.Time) bool {
	return goesWell(g.State, g.LagSeconds) && !slices.ContainsFunc(g.Members, func(m Member) bool { return !m.healthy(now) })
}

// hasOwnProblem reports whether a group has a problem that none of its sites explains, such as a foreign epoch. That affects
// all of them: they match the group's catalog, but not that of headquarters.
func (g Group) hasOwnProblem() bool {
	explains := func(m Member) bool { return !goesWell(m.State, m.LagSeconds) }
	return !goesWell(g.State, g.LagSeconds) && !slices.ContainsFunc(g.Members, explains)
}

// problems returns the problems of one site, whether or not they are effects of others.
func (m Member) problems(group string, now *time.Time) (out []Problem) {
	if !goesWell(m.State, m.LagSeconds) {
		out = append(out, m.stateProblem(group))
	}
	if m.OtherCauses != nil {
		for _, c := range *m.OtherCauses {
			out = append(out, Problem{Cause: c.Cause, Severity: SeverityError, State: m.State, Since: c.Since,
				Summary: c.Summary, Fix: c.Fix, Sentences: c.Sentences})
		}
	}
	out = slices.Concat(out, m.expiryProblems(group, now), m.diskProblems(), m.settingProblems(group))
	for i := range out {
		out[i].Subject = Subject{Group: group, Site: m.Site}
	}
	return out
}

func (m Member) stateProblem(group string) Problem {
	return Problem{Cause: cmp.Or(m.ExactCause, m.Cause, causeOfState(m.State)), Severity: SeverityError,
		Subject: Subject{Group: group, Site: m.Site}, State: m.State, Since: cmp.Or(m.CauseSince, m.Since),
		Summary: m.Reason, Fix: m.Mend, Sentences: Sentences{Summary: m.Sentences.Reason, Fix: m.Sentences.Mend}}
}

// causeOfState returns the cause for a state that was reported without one.
func causeOfState(state string) string {
	if state == "" || states.Site(state) == states.SiteUnknown {
		return causeUnheard
	}
	return state
}

func (m Member) settingProblems(group string) (out []Problem) {
	if m.Faults != "" {
		out = append(out, Problem{Cause: "settings-faulty", Severity: SeverityDecision,
			Summary: "the settings have faults", Command: "fanoutctl tree " + group})
	}
	if m.RegistryOpen {
		p := Problem{Cause: "registry-open", Severity: SeverityDecision, Since: m.RegistryOpenSince,
			Summary: "everybody can push to the registry", Command: "fanoutctl tree " + group}
		p.setFix(sentence.New("fix-registry-open",
			"set registry: {auth: {htpasswd: FILE}} in its configuration, and check it with fanoutctl doctor"))
		out = append(out, p)
	}
	if m.ExistingImages > 0 {
		out = append(out, Problem{Cause: "existing-images", Severity: SeverityDecision, Since: m.ExistingSince,
			Summary: "images from before fanout are not published", Command: "fanoutctl publish --existing --dry-run"})
	}
	return out
}

var severities = map[notice.Level]Severity{notice.Early: SeverityAdvice, notice.Due: SeverityWarning, notice.Over: SeverityError}

// diskProblems returns the disks that are nearly full, unless the site's state already says that they are full.
func (m Member) diskProblems() (out []Problem) {
	add := func(d *Disk, cause, what string) {
		if d == nil {
			return
		}
		level := notice.ReportedDisk(d.Free, d.Total)
		if level == notice.None {
			return
		}
		p := Problem{Cause: cause, Severity: severities[level], Args: map[string]string{"free": Bytes(d.Free)},
			Summary: what + " has only " + Bytes(d.Free) + " free"}
		p.setFix(sentence.New("fix-disk-low", "enlarge the disk, or keep fewer images there"))
		if !d.LowSince.IsZero() {
			p.Since = new(d.LowSince)
		}
		out = append(out, p)
	}
	oneDisk := m.Disk.looksLike(m.RegistryDisk)
	dataFull, registryFull := m.Cause == "disk-full" && m.ExactCause == "", m.Cause == "registry-disk"
	if oneDisk {
		dataFull = dataFull || registryFull
	}
	if !dataFull {
		add(m.Disk, "disk-low", "its disk")
	}
	if !registryFull && !oneDisk {
		add(m.RegistryDisk, "registry-disk-low", "its registry's disk")
	}
	return out
}

// expiring has the texts for each thing that ends.
var expiring = map[notice.Kind]struct {
	cause     string
	what, fix *sentence.Sentence
}{
	notice.Fabric: {"certificate-expires", sentence.New("the-certificate", "its certificate"),
		sentence.New("fix-certificate-expires",
			"run fanoutctl doctor there if it should renew itself; otherwise put a new one into the file of tls.cert")},
	notice.HTTP: {"http-certificate-expires", sentence.New("the-http-certificate", "the certificate of its web page"),
		sentence.New("fix-http-certificate-expires", "put a new certificate into the file of http.tls.cert")},
	notice.Registry: {"registry-certificate-expires", sentence.New("the-registry-certificate", "the certificate of its registry"),
		sentence.New("fix-registry-certificate-expires", "put a new certificate into the file of registry.tls.cert")},
	notice.Account: {"account-expires", sentence.New("the-account", "its robot account in Harbor"),
		sentence.New("fix-account-expires", "extend the account in Harbor, or run fanoutctl harbor setup there")},
	notice.Authority: {"authority-expires", sentence.New("the-authority", "the certificate authority"),
		sentence.New("fix-authority-expires",
			"run fanoutctl ca rotate at headquarters; with your own authority, add the next one to tls.ca of all agents")},
	notice.SigningKey: {"signing-key-expires", sentence.New("the-signing-key", "the signing key"),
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
		Args: map[string]string{"end": e.NotAfter.Format(time.RFC3339)}}
	summary := sentence.New("has-expired", "%s has expired", texts.what)
	if level != notice.Over {
		summary, p.Command = sentence.New("expires-in", "%s expires in %s", texts.what, span(left)), "fanoutctl doctor"
	}
	p.setSummary(summary)
	p.setFix(texts.fix)
	return []Problem{p}
}

// expiryProblems returns what ends at this site alone.
func (m Member) expiryProblems(group string, now *time.Time) (out []Problem) {
	own := m.Expiries.Fabric
	if m.CertificateExpires != nil { // older agents report only this
		own.NotAfter = *m.CertificateExpires
	}
	for _, p := range own.problems(notice.Fabric, now) {
		expired := p.Severity == SeverityError
		switch {
		case expired && m.ExactCause != "certificate-ended":
			out = append(out, p)
		case !expired && !m.CertificateRenews:
			p.Command = "fanoutctl ca issue --ca-dir DIR --out DIR --group " + group + " --site " + m.Site
			out = append(out, p)
		}
	}
	return slices.Concat(out, m.Expiries.HTTP.problems(notice.HTTP, now),
		m.Expiries.Registry.problems(notice.Registry, now), m.Expiries.Account.problems(notice.Account, now))
}

// sharedProblems returns what ends at this site and at others together. A silent site may have missed the renewal.
func (m Member) sharedProblems(group string, now *time.Time) []Problem {
	if states.Site(m.State).Silent() {
		return nil
	}
	out := append(m.Expiries.Authority.problems(notice.Authority, now), m.Expiries.SigningKey.problems(notice.SigningKey, now)...)
	for i := range out {
		out[i].Subject = Subject{Group: group}
	}
	return out
}
