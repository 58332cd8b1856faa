package problem

import (
	"cmp"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// This file lists the problems of resources that run out: disk space, and the validity of certificates, keys
// and accounts. Sites report these as measurements and not as conditions, so that a report does not change
// only because time passes.

// severityByLevel maps how close a resource is to running out to the severity of its problem.
var severityByLevel = map[notice.Level]Severity{notice.Early: Advice, notice.Due: Warning, notice.Over: Error}

// diskProblems returns a problem for each nearly full disk of a site: the disk of the data directory, and the
// disk of the embedded registry. It skips a disk that is completely full, because the site already reports
// that as a condition.
func diskProblems(s *site) (out []Problem) {
	dataDisk := s.GetDisk()
	registryDisk := s.GetRegistryDisk()
	// The report does not name the disks, so equal sizes are taken to mean that they are one disk.
	isSameDisk := dataDisk.GetFree() == registryDisk.GetFree() && dataDisk.GetTotal() == registryDisk.GetTotal()

	dataFull := Condition(s, cause.DiskFull) != nil
	registryFull := Condition(s, cause.RegistryDisk, cause.ImageDoesNotFit) != nil
	if isSameDisk {
		if dataFull || registryFull {
			return nil
		}
		return OfDisk(dataDisk)
	}

	if !dataFull {
		out = OfDisk(dataDisk)
	}
	if !registryFull {
		out = append(out, lowDiskProblems(registryDisk, cause.RegistryDiskLow, "its registry's disk")...)
	}
	return out
}

// OfDisk returns one problem if the disk of a data directory is nearly full, and otherwise none.
func OfDisk(d *treev1.Disk) []Problem { return lowDiskProblems(d, cause.DiskLow, "its disk") }

// lowDiskProblems returns one problem with the given cause if the disk is nearly full, and otherwise none.
// diskName is how the summary refers to the disk. d may be nil.
func lowDiskProblems(d *treev1.Disk, cause, diskName string) []Problem {
	level := notice.ReportedDisk(d.GetFree(), d.GetTotal())
	free := phrase.Bytes(d.GetFree())
	if d == nil || level == notice.None {
		return nil
	}

	return []Problem{{
		Cause:    cause,
		Severity: severityByLevel[level],
		Since:    timeOrNil(d.GetLowSince()),
		Args:     map[string]string{"free": free},
		Summary:  sentence.Quote(diskName + " has only " + free + " free"),
		Fix:      sentence.New("fix-disk-low", "enlarge the disk, or keep fewer images there"),
	}}
}

// expiryTexts contains the cause and the texts for each kind of certificate, key or account that expires.
var expiryTexts = map[notice.Kind]struct {
	cause     string
	name, fix *sentence.Sentence
}{
	notice.Fabric: { // the certificate with which the site connects to other agents
		cause: cause.CertificateExpires,
		name:  sentence.New("the-certificate", "its certificate"),
		fix: sentence.New("fix-certificate-expires",
			"run fanoutctl doctor there if it should renew itself; otherwise put a new one into the file of tls.cert"),
	},
	notice.HTTP: {
		cause: cause.HTTPCertificateExpires,
		name:  sentence.New("the-http-certificate", "the certificate of its web page"),
		fix:   sentence.New("fix-http-certificate-expires", "put a new certificate into the file of http.tls.cert"),
	},
	notice.Registry: {
		cause: cause.RegistryCertificateExpires,
		name:  sentence.New("the-registry-certificate", "the certificate of its registry"),
		fix:   sentence.New("fix-registry-certificate-expires", "put a new certificate into the file of registry.tls.cert"),
	},
	notice.Account: {
		cause: cause.AccountExpires,
		name:  sentence.New("the-account", "its robot account in Harbor"),
		fix:   sentence.New("fix-account-expires", "extend the account in Harbor, or run fanoutctl harbor setup there"),
	},
	notice.Authority: {
		cause: cause.AuthorityExpires,
		name:  sentence.New("the-authority", "the certificate authority"),
		fix: sentence.New("fix-authority-expires",
			"run fanoutctl ca rotate at headquarters; with your own authority, add the next one to tls.ca of all agents"),
	},
	notice.SigningKey: {
		cause: cause.SigningKeyExpires,
		name:  sentence.New("the-signing-key", "the signing key"),
		fix: sentence.New("fix-signing-key-expires",
			"run fanoutctl trust renew with the root key, and copy the file of trust.key to all agents of headquarters"),
	},
}

// OfExpiry returns one problem if a certificate, a key or an account has expired or expires soon, and
// otherwise none. end is the time at which it expires, and lifetime is the whole duration of its validity.
// Pass zero for a value that is unknown. If end is zero, there is no problem.
func OfExpiry(kind notice.Kind, end time.Time, lifetime time.Duration, now time.Time) []Problem {
	remaining := end.Sub(now)
	level := kind.Level(remaining, lifetime)
	if end.IsZero() || level == notice.None {
		return nil
	}

	texts := expiryTexts[kind]
	noticeStart := end.Add(-kind.Period(lifetime)) // from this time on, the coming expiry counts as a problem
	p := Problem{
		Cause:     texts.cause,
		Severity:  severityByLevel[level],
		Since:     &noticeStart,
		Args:      map[string]string{"end": end.Format(time.RFC3339)},
		expiresAt: end,
		Fix:       texts.fix,
	}

	if level == notice.Over {
		p.Summary = sentence.New("has-expired", "%s has expired", texts.name)
	} else {
		p.Summary = sentence.New("expires-in", "%s expires in %s", texts.name, phrase.Span(remaining))
		p.Command = doctorCommand
	}
	return []Problem{p}
}

// reportedExpiryProblems applies OfExpiry to the expiry times of the given kinds that a site has reported. It
// returns no problems if now is nil.
func reportedExpiryProblems(s *site, now *time.Time, kinds ...notice.Kind) (out []Problem) {
	if now == nil {
		return nil
	}

	for _, kind := range kinds {
		if end, lifetime, ok := reportedExpiry(s, kind); ok {
			out = append(out, OfExpiry(kind, end, lifetime, *now)...)
		}
	}
	return out
}

// reportedExpiry returns the end and the lifetime that a site has reported for one kind of certificate, key or
// account. ok is false if the site has reported no end.
func reportedExpiry(s *site, kind notice.Kind) (end time.Time, lifetime time.Duration, ok bool) {
	var reported *treev1.Expiry
	for _, e := range s.GetExpiries() {
		if notice.Kind(e.GetKind()) == kind {
			reported = e
		}
	}

	notAfter := reported.GetNotAfter()
	if kind == notice.Fabric {
		notAfter = cmp.Or(s.GetCertificateExpires(), notAfter) // older agents report only CertificateExpires
	}
	if !notAfter.IsValid() {
		return time.Time{}, 0, false
	}
	return notAfter.AsTime(), time.Duration(reported.GetLifetimeSeconds()) * time.Second, true
}

// ownExpiryProblems returns the problems of the certificates and the account that belong to this site alone.
// addSharedExpiries handles the CA and the signing key, which sites share.
func ownExpiryProblems(s *site, group string, now *time.Time) (out []Problem) {
	// Until it has expired, the agent's own certificate is a problem only if it does not renew itself.
	for _, p := range reportedExpiryProblems(s, now, notice.Fabric) {
		hasExpired := p.Severity == Error
		if hasExpired {
			out = append(out, p)
		} else if !s.GetCertificateRenews() {
			p.Command = "fanoutctl ca issue --ca-dir DIR --out DIR --group " + group + " --site " + s.GetSite()
			out = append(out, p)
		}
	}

	return append(out, reportedExpiryProblems(s, now, notice.HTTP, notice.Registry, notice.Account)...)
}
