package diagnose

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/registry"
)

// Essentials returns what this member needs on its own machine if another member has it, and whether it has it.
func (d *Doctor) Essentials() (out []*adminv1.Essential) {
	cfg := d.Config
	if cfg.Headquarters() && !cfg.Raft.Standby {
		out = append(out, d.recentBackup(d.Env.Now()))
	}
	if cfg.Trust.Key != "" {
		out = append(out, d.signingKey())
	}
	if file, needed := commonkeys.PasswordFile(cfg); needed && cfg.Headquarters() {
		out = append(out, pushPasswords(file))
	}
	if !cfg.Headquarters() || cfg.Witness() {
		return out
	}
	out = append(out, d.reachableRegistry())
	switch cfg.Registry.Type {
	case registry.TypeHarbor:
		return append(out, d.harborWebhooks())
	case registry.TypeOCI:
		return append(out, d.otherWebhooks())
	}
	return append(out, d.reachableMetrics()) // beside another registry, the port is open for its webhooks
}

// versionIf returns the version of something that a member either has or lacks.
func versionIf(has bool) uint64 {
	if has {
		return 1
	}
	return 0
}

func (d *Doctor) recentBackup(now time.Time) *adminv1.Essential {
	return &adminv1.Essential{
		Name:    backupCheckName,
		Version: versionIf(now.Sub(backup.Last(d.Config.DataDir)) <= problem.BackupAge),
		Problem: "{site} has made a backup in the last week, but this machine has not",
		Mend:    fixMakeBackups,
	}
}

func (d *Doctor) signingKey() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "signed records",
		Version: commonkeys.SigningKeyVersion(d.Config),
		Problem: "{site} has a newer signing key in trust.key, and each member signs with its own file while it leads",
		Mend:    "copy the file of trust.key from {site} to " + d.Config.Trust.Key + ", and let the agent's user read it",
	}
}

func (d *Doctor) reachableRegistry() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "registry clients",
		Version: versionIf(len(serving.URLs(d.Config)) > 0),
		Problem: "only this machine can push to its registry, so it can't replace that of {site}",
		Mend: "to use a Harbor, run fanoutctl harbor setup --url URL --write on this machine; " +
			"otherwise give the registry a host (docs/embedded.md)",
	}
}

func (d *Doctor) harborWebhooks() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    projectWebhooksCheckName,
		Version: versionIf(d.Config.Webhook.URL != ""),
		Problem: "{site} has webhook.url, but this agent has not, so on its own it finds pushes only by the sweep",
		Mend:    asAdministrator + d.Explainer.HarborSetup(true),
	}
}

func (d *Doctor) otherWebhooks() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "webhooks",
		Version: versionIf(d.Config.Webhook.SecretFile != ""),
		Problem: "{site} has webhook.secretFile, but this agent has not, so on its own it may find pushes only by the sweep",
		Mend:    `let the registry notify this agent, too: see "Webhooks of distribution" in docs/registries.md`,
	}
}

// pushPasswords takes the file that was changed last as the right one. Its checksum reveals no password, since the
// file has random salts.
func pushPasswords(file string) *adminv1.Essential {
	essential := &adminv1.Essential{
		Name:    "passwords for pushes",
		Problem: "the passwords in the htpasswd file of {site} do not work at this registry",
		Mend:    "copy the file of registry.auth.htpasswd from {site}, set that key here, and restart the agent",
	}
	if file == "" {
		return essential
	}
	essential.Mend = "check that the file of registry.auth.htpasswd at {site} has the right users, and copy it to " + file
	data, err := files.ReadFile(file)
	info, statErr := os.Stat(file)
	if err != nil || statErr != nil {
		return essential
	}
	essential.Version = uint64(max(info.ModTime().UnixNano(), 1))
	essential.Checksum = htpasswd.Checksum(data)
	essential.Problem = "the htpasswd file of {site} is newer and differs, so other passwords work there than here"
	return essential
}

func (d *Doctor) reachableMetrics() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "metrics",
		Version: versionIf(hosts.Remote(hosts.OfURL("//" + d.Config.HTTP.Listen))),
		Problem: "other machines can read the metrics of {site}, but not those here, and only the leader reports on all sites",
		Mend:    "set http.listen as at {site}, restart the agent, and let Prometheus scrape it (docs/monitoring.md)",
	}
}

// Compare adds a warning to the answer of each member that could not take over from another one.
func Compare(members []*adminv1.DoctorResponse) {
	isMembersDifferCheck := func(c *adminv1.Check) bool { return c.GetName() == "problem: "+cause.MembersDiffer }
	for _, m := range members {
		if len(members) > 1 { // the comparison finds the same, and knows which file is newer
			m.Checks = slices.DeleteFunc(m.Checks, isMembersDifferCheck)
		}
		compareSettings(m, members)
		for _, own := range m.GetEssentials() {
			site, best := newestEssential(members, own.GetName())
			if areEquivalent(own, best) {
				continue
			}
			fill := strings.NewReplacer("{site}", site).Replace
			addWarning(m, Warn(own.GetName(), fill(own.GetProblem()), fill(own.GetMend())))
		}
	}
}

// newestEssential returns the highest version of an essential. Of the members that have it, it returns the first by name, so
// that the result is the same at each member.
func newestEssential(members []*adminv1.DoctorResponse, name string) (site string, best *adminv1.Essential) {
	for _, m := range members {
		for _, e := range m.GetEssentials() {
			better := cmp.Or(cmp.Compare(e.GetVersion(), best.GetVersion()), cmp.Compare(site, m.GetSite())) > 0
			if e.GetName() == name && (best == nil || better) {
				site = m.GetSite()
				best = e
			}
		}
	}
	return site, best
}

func areEquivalent(a, b *adminv1.Essential) bool {
	if a.GetChecksum() != "" {
		return a.GetChecksum() == b.GetChecksum()
	}
	return a.GetVersion() == b.GetVersion()
}

// selfCheckedEssentials are the essentials for which a member has a check of its own, with the same fix.
var selfCheckedEssentials = []string{backupCheckName, projectWebhooksCheckName}

// addWarning adds a warning to an answer, in place of the passed check with the same name. It does not repeat a
// check that has already found what the member lacks.
func addWarning(resp *adminv1.DoctorResponse, warning Check) {
	i := slices.IndexFunc(resp.GetChecks(), func(c *adminv1.Check) bool { return c.GetName() == warning.Name })
	switch {
	case i >= 0 && resp.Checks[i].GetState() == CheckOK:
		resp.Checks[i] = warning.Message()
	case i < 0 || !slices.Contains(selfCheckedEssentials, warning.Name):
		resp.Checks = append(resp.Checks, warning.Message())
	}
}
