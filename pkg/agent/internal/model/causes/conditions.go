package causes

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// Withheld explains that a group is attached to its parent, but that the parent forwards nothing newly signed
// by headquarters.
func Withheld(parent string) *treev1.Trouble {
	return New(cause.Withheld, sentence.New("news-withheld", "%s passes on nothing new that headquarters signed", parent),
		sentence.New("fix-news-withheld", "check the agents of %s, trust.key at headquarters, and the clocks", parent))
}

// Cloned explains that two agents claim to be the same site. reason is a text that names both agents.
func Cloned(reason string) *treev1.Trouble {
	return New(cause.Cloned, sentence.Quote(reason), sentence.New("fix-site-cloned", "stop the agent that is the copy; "+
		"if it should be another site, let it join under a new name with an empty dataDir"))
}

// OtherHistory explains that the catalog of a group belongs to another epoch than the catalog of this agent,
// so that the two can't be compared.
func OtherHistory(group string) *treev1.Trouble {
	return New(cause.ForeignEpoch,
		sentence.New("foreign-epoch",
			"%s has the catalog of another history, so it is not known here what its sites show", group),
		sentence.New("fix-foreign-epoch",
			"if this is the right headquarters, run fanoutctl epoch accept at an agent of %s; see docs/operate/backup.md", group))
}

// RaftLogDamaged explains that the raft log of a member is damaged, and that its group can't provide the log
// again.
func RaftLogDamaged(site string) *treev1.Trouble {
	return New(cause.LogDamaged,
		sentence.New("raft-log-damaged", "the raft log of %s is damaged, and its group can't do without it", site),
		sentence.New("fix-raft-log-damaged", "follow the section 'Damaged files' of docs/fix/disk.md"))
}

// NewerData explains that an agent has found data that a newer version has written.
func NewerData(site string) *treev1.Trouble {
	return New(cause.NewerData, sentence.New("newer-data", "%s has data of a newer version; upgrade its agent", site),
		sentence.New("fix-newer-data",
			"install the newer version, or follow the section 'Go back to an earlier version' of docs/upgrade.md"))
}

// FinalVersionBlocked explains that a machine can't start the version that an upgrade through the tree has brought.
func FinalVersionBlocked(site string, blocked *upgrade.BlockedError) *treev1.Trouble {
	fix := sentence.New("fix-final-blocked", "put its key back into %s and restart it, or install the package of that version "+
		"or a newer one", upgrade.KeysFile)
	if blocked.Version == "" {
		fix = sentence.New("fix-versions-damaged", "remove 'versions' from its dataDir, and install the package of the version that it ran")
	}

	summary := sentence.New("final-blocked", "%s can't start its version, and its package must not replace that: %s", site,
		sentence.Quote(blocked.Error()))
	return New(cause.NewerData, summary, fix)
}

// StateDiffers explains that the catalog of a member differs from the catalog of the other members.
func StateDiffers(site string) *treev1.Trouble {
	return New(cause.StateDiffers,
		sentence.New("state-differs", "the state of %s differs from that of the other members", site),
		sentence.New("fix-state-differs",
			"stop the agent of %s, move 'raft' and 'store' out of its dataDir, and start it again", site))
}

// Clock explains that a site does not trust its clock.
func Clock(site string, doubt *clock.Doubt) *treev1.Trouble {
	// If another site's clock differs, that is the offset to report. Otherwise it is the offset from the last time
	// that this site knew.
	otherSite := doubt.RefutedBy
	offset := doubt.Offset
	if otherSite != "" {
		offset = doubt.Difference
	}

	switch {
	case doubt.Blamed: // Of the two clocks, this site's is the wrong one.
		return New(cause.Clock,
			sentence.New("clock-wrong", "the clock of %s is wrong by %s, compared with that of %s",
				site, formatSignedOffset(offset), otherSite),
			sentence.New("fix-clock-wrong", "synchronise the clock of %s with NTP; if it is right, run fanoutctl clock "+
				"accept there, and check that of %s", site, otherSite))
	case otherSite != "":
		return New(cause.Clock,
			sentence.New("clocks-differ", "the clocks of %s and %s differ by %s, and either may be wrong",
				site, otherSite, formatOffset(offset)),
			sentence.New("fix-clocks-differ", "check the date at %s and at %s: synchronise the wrong clock with NTP, and "+
				"then run fanoutctl clock accept there", site, otherSite))
	default:
		return New(cause.Clock,
			sentence.New("clock-unconfirmed", "the clock of %s differs by %s from the last time that it knew, and no other "+
				"agent has confirmed it", site, formatSignedOffset(offset)),
			sentence.New("fix-clock-unconfirmed", "check the date at %s: correct it if it is wrong, and run fanoutctl clock "+
				"accept there if it is right", site))
	}
}

// formatOffset returns the size of a clock's offset, rounded to minutes, or to days if it is large.
func formatOffset(offset time.Duration) string {
	const day = 24 * time.Hour
	amount := offset.Abs().Round(time.Minute)
	if amount > 3*day {
		amount = amount.Round(day)
	}
	return wording.Days(amount)
}

// formatSignedOffset is like formatOffset, but includes the sign.
func formatSignedOffset(offset time.Duration) string {
	if offset < 0 {
		return "-" + formatOffset(offset)
	}
	return "+" + formatOffset(offset)
}
