package diagnose

import (
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// checkTrust checks the keys with which records are signed and verified. It returns nil if trust.root, the
// public root key, is not configured.
func (d *Doctor) checkTrust(now time.Time) []Check {
	if d.Config.Trust.Root == "" {
		return nil
	}

	// The group is attached, but its parent holds back the new records of headquarters.
	if why := d.Node.Withheld(); why != "" {
		return []Check{Fail("signed records", why, "run fanoutctl doctor at an agent of "+d.Node.Roster().Parent)}
	}
	if awaitsCatalog := d.Node.Suspended() && !d.Node.Catalog().Founded(); awaitsCatalog {
		return nil // this headquarters has nothing to sign yet
	}

	lacksKey := d.Config.Headquarters() && d.Config.Trust.Key == ""
	return []Check{evaluateTrust(d.Node.TrustStatus(), lacksKey, now)}
}

// evaluateTrust checks the state of the signing keys at this site. lacksKey means that the site belongs to
// headquarters, but has no signing key.
func evaluateTrust(trust tree.TrustStatus, lacksKey bool, now time.Time) Check {
	const name = "signed records"
	detail := fmt.Sprintf("version %d of the signing keys %s", trust.Version, describeValidity(trust.Ends, now))
	problems := problem.OfExpiry(notice.SigningKey, trust.Ends, 0 /* lifetime */, now)
	expiryCheck := applyProblems(pass(name, detail).withCause(cause.SigningKeyExpires), problems)

	switch {
	case expiryCheck.State == CheckFail:
		// This case comes first: an expired key signs nothing any more, which also causes errors.
		return expiryCheck
	case trust.Err != nil:
		return Warn(name, wording.Error(trust.Err),
			"copy the newest file of trust.key to all agents of headquarters; trust.root must be "+
				"the same file everywhere")
	case lacksKey:
		return Warn(name, "while this site is the root of headquarters, records are not signed", "set trust.key")
	case trust.Version == 0: // no signing keys are known here
		return Warn(name, "headquarters does not sign its records", "set trust.key at headquarters")
	}
	return expiryCheck
}

// checkRootKey warns if the private root key is still in the file to which the init command wrote it. It does
// not warn if this is the only site of the fabric, since checkQuorum then already reports that everything
// depends on this machine.
func checkRootKey(cfg *config.Config, isOnlySite bool) []Check {
	file := backup.RootKeyFile(cfg)
	if file == "" || isOnlySite {
		return nil
	}

	detail := file + " is still on this machine; neither the other members nor backups get it, " +
		"and without it nobody can renew the signing key"
	fix := "move " + file + " to a safe place on a machine that runs no agent"
	return []Check{Warn("root key", detail, fix).withCause(cause.RootKeyOnline)}
}
