package diagnose

import (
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

// Essentials returns the essentials of this member. An essential is something that a member needs on its own
// machine in order to take over from another member that has it, such as a signing key or a recent backup.
//
// Each entry contains this member's version of the essential: a number that is 0 if the member lacks it, and
// higher for a newer one. Problem and Mend are the text and the fix of the warning that Compare adds if
// another member has a higher version. In these texts, "{site}" stands for that other member.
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

	acceptsPushes := cfg.Headquarters() && !cfg.Witness() // a witness has no registry
	if !acceptsPushes {
		return out
	}

	out = append(out, d.reachableRegistry())
	switch cfg.Registry.Type {
	case registry.TypeHarbor:
		return append(out, d.harborWebhooks())
	case registry.TypeOCI:
		return append(out, d.otherWebhooks())
	default:
		// The embedded registry needs no webhooks, so the agent's HTTP port may be closed to other machines. That
		// also hides the metrics. With any other registry, the port is open anyway.
		return append(out, d.reachableMetrics())
	}
}

// versionIf returns the version of an essential that a member either has (1) or lacks (0).
func versionIf(has bool) uint64 {
	if has {
		return 1
	}
	return 0
}

func (d *Doctor) recentBackup(now time.Time) *adminv1.Essential {
	return &adminv1.Essential{
		Name:    backupCheckName,
		Version: versionIf(now.Sub(backup.LastTime(d.Config.DataDir)) <= problem.BackupAge),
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
			"otherwise give the registry a host (docs/install/embedded.md)",
	}
}

func (d *Doctor) harborWebhooks() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    projectWebhooksCheckName,
		Version: versionIf(d.Config.Webhook.URL != ""),
		Problem: "{site} has webhook.url, but this agent has not, so on its own it finds pushes only by the sweep",
		Mend:    asAdministrator + d.Explainer.HarborSetup(true /* updateConfig */),
	}
}

func (d *Doctor) otherWebhooks() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "webhooks",
		Version: versionIf(d.Config.Webhook.SecretFile != ""),
		Problem: "{site} has webhook.secretFile, but this agent has not, so on its own it may find pushes only by the sweep",
		Mend:    `let the registry notify this agent, too: see "Webhooks of distribution" in docs/install/registries.md`,
	}
}

// pushPasswords returns the essential for the htpasswd file of the embedded registry. file is empty if none is
// configured.
//
// The version is the file's modification time, so the member whose file was changed last is treated as
// correct. The checksum reveals no password, since the file contains random salts.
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
	// A file that can't be read counts as missing, so the version stays 0.
	data, err := files.ReadFile(file)
	info, statErr := os.Stat(file)
	if err != nil || statErr != nil {
		return essential
	}

	essential.Version = uint64(max(info.ModTime().UnixNano(), 1)) // 0 would mean that the file is missing
	essential.Checksum = htpasswd.Checksum(data)
	essential.Problem = "the htpasswd file of {site} is newer and differs, so other passwords work there than here"
	return essential
}

func (d *Doctor) reachableMetrics() *adminv1.Essential {
	return &adminv1.Essential{
		Name:    "metrics",
		Version: versionIf(hosts.IsRemote(hosts.OfURL("//" + d.Config.HTTP.Listen))),
		Problem: "other machines can read the metrics of {site}, but not those here, and only the leader reports on all sites",
		Mend:    "set http.listen as at {site}, restart the agent, and let Prometheus scrape it (docs/operate/monitoring.md)",
	}
}

// Compare compares the settings and the essentials in the responses of a group's members. It adds a warning to
// the response of each member that could not take over from another member.
func Compare(members []*adminv1.DoctorResponse) {
	isMembersDifferCheck := func(c *adminv1.Check) bool { return c.GetName() == "problem: "+cause.MembersDiffer }
	for _, m := range members {
		// A member may have reported the general problem that the members differ. Drop that check if there is
		// something to compare, because the warnings below name the same differences, and which file is newer.
		if len(members) > 1 {
			m.Checks = slices.DeleteFunc(m.Checks, isMembersDifferCheck)
		}

		compareSettings(m, members)
		compareEssentials(m, members)
	}
}

// compareEssentials adds a warning to a member's response for each essential of which another member has a newer
// version.
func compareEssentials(resp *adminv1.DoctorResponse, members []*adminv1.DoctorResponse) {
	for _, own := range resp.GetEssentials() {
		site, newest := newestEssential(members, own.GetName())
		if areEquivalent(own, newest) {
			continue
		}
		withSite := strings.NewReplacer("{site}", site)
		addWarning(resp, Warn(own.GetName(), withSite.Replace(own.GetProblem()), withSite.Replace(own.GetMend())))
	}
}

// newestEssential returns the highest version of the named essential, and the member that has it. If several
// members have that version, it returns the first by name, so that every member computes the same result.
func newestEssential(members []*adminv1.DoctorResponse, name string) (site string, best *adminv1.Essential) {
	for _, m := range members {
		for _, e := range m.GetEssentials() {
			if e.GetName() != name {
				continue
			}

			isNewer := e.GetVersion() > best.GetVersion()
			winsTie := e.GetVersion() == best.GetVersion() && m.GetSite() < site
			if best == nil || isNewer || winsTie {
				site = m.GetSite()
				best = e
			}
		}
	}
	return site, best
}

// areEquivalent reports whether two essentials have the same checksum or, if a has no checksum, the same
// version.
func areEquivalent(a, b *adminv1.Essential) bool {
	if a.GetChecksum() != "" {
		return a.GetChecksum() == b.GetChecksum()
	}
	return a.GetVersion() == b.GetVersion()
}

// selfCheckedEssentials are the essentials that each member also checks by itself, under the same name and
// with the same fix.
var selfCheckedEssentials = []string{backupCheckName, projectWebhooksCheckName}

// addWarning adds the warning about an essential to a response. The warning replaces a passed check of the same
// name.
func addWarning(resp *adminv1.DoctorResponse, warning Check) {
	i := slices.IndexFunc(resp.GetChecks(), func(c *adminv1.Check) bool { return c.GetName() == warning.Name })
	hasSameName := i >= 0
	if hasSameName && resp.Checks[i].GetState() == CheckOK {
		resp.Checks[i] = warning.Message()
		return
	}
	if hasSameName && slices.Contains(selfCheckedEssentials, warning.Name) {
		return // the member's own check has not passed, and the warning would repeat it
	}
	resp.Checks = append(resp.Checks, warning.Message())
}
