package problem

import (
	"cmp"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Kind holds the properties that all problems with the same cause have in common.
type Kind struct {
	// Severity is the default severity of the problems. It is Error unless the cause has another one. If
	// something expires or a disk fills up, the problem sets its own severity from the remaining time or space.
	Severity Severity
	// Command is the command to run next. It is empty if there is none, or if it depends on the subject.
	Command string
	// StatusHasFix means that the command alone is not enough, so "fanoutctl status" also prints the fix.
	StatusHasFix bool
	// NotInTree means that the problem does not concern delivery, so "fanoutctl tree" leaves it out.
	NotInTree bool
	// Consequence explains why the problem matters. It is a part of the notifications that are sent to a chat.
	Consequence *sentence.Sentence
}

// These commands are suggested for several causes.
const (
	doctorCommand    = "fanoutctl doctor"
	wholeTreeCommand = "fanoutctl tree -o yaml"
)

// These are the values of Kind.Consequence that several causes share.
var (
	effectNoImages         = sentence.New("effect-no-images", "It gets no new images.")
	effectImagesMissing    = sentence.New("effect-some-images", "Some images may be missing or out of date there.")
	effectFailsLater       = sentence.New("effect-later", "Deliveries or pulls stop when it runs out.")
	effectWaitsForDecision = sentence.New("effect-waits", "This stays as it is until somebody decides.")
	effectNothingPublished = sentence.New("effect-not-published", "Headquarters publishes nothing.")
	effectBadReleaseStays  = sentence.New("effect-bad-release", "Users there may still get the bad release.")
	effectDataAtRisk       = sentence.New("effect-recovery", "If headquarters is lost, recent changes may be lost with it.")
	effectUnprotected      = sentence.New("effect-open", "People without a right to do so can change images.")
)

// kinds maps a cause to its Kind. It lists only the causes that differ from the default, which is an error
// that holds up the delivery of some images. KindOf fills in the fields that are not set here.
var kinds = map[string]Kind{
	cause.Unreachable:      {Consequence: effectNoImages},
	cause.Revoked:          {Consequence: effectNoImages},
	cause.CertificateEnded: {Consequence: effectNoImages},
	cause.NoParent:         {Consequence: effectNoImages},
	cause.ForeignEpoch:     {Consequence: effectNoImages},
	cause.NotMember:        {Consequence: effectNoImages},
	cause.NoLeader:         {Consequence: effectNoImages, Command: doctorCommand},
	cause.Clock:            {Consequence: sentence.New("effect-clock", "Nothing expires there, so its disk may fill up.")},

	cause.AccountExpires:             {Consequence: effectFailsLater, StatusHasFix: true},
	cause.AuthorityExpires:           {Consequence: effectFailsLater, StatusHasFix: true},
	cause.CertificateExpires:         {Consequence: effectFailsLater, StatusHasFix: true},
	cause.RegistryCertificateExpires: {Consequence: effectFailsLater, StatusHasFix: true},
	cause.SigningKeyExpires:          {Consequence: effectFailsLater, StatusHasFix: true},
	cause.HTTPCertificateExpires: {
		StatusHasFix: true,
		Consequence:  sentence.New("effect-http", "Browsers and webhooks refuse an expired certificate."),
	},
	cause.DiskLow:         {Consequence: effectFailsLater},
	cause.RegistryDiskLow: {Consequence: effectFailsLater},

	cause.DataLost:           {Consequence: effectNothingPublished, StatusHasFix: true},
	cause.RestoreUnfinished:  {Consequence: effectNothingPublished, StatusHasFix: true},
	cause.Replaced:           {Consequence: effectNothingPublished, StatusHasFix: true},
	cause.NewerThanBackup:    {StatusHasFix: true},
	cause.StandbyNotReady:    {Consequence: effectDataAtRisk, StatusHasFix: true},
	cause.OnlyRegistryLacks:  {StatusHasFix: true},
	cause.ContentNowhere:     {StatusHasFix: true},
	cause.SecondHeadquarters: {Severity: Decision, StatusHasFix: true},
	cause.PolicyLost:         {Severity: Decision, StatusHasFix: true},
	cause.FoundEmpty:         {Severity: Advice, StatusHasFix: true},
	cause.BackupFails:        {Severity: Warning, StatusHasFix: true, Consequence: effectDataAtRisk},
	cause.BackupMissing:      {Severity: Advice, NotInTree: true, Command: "fanoutctl backup FILE"},
	cause.RootKeyOnline:      {Severity: Advice, NotInTree: true, StatusHasFix: true, Command: doctorCommand},

	cause.NoClients: {
		Severity:    Warning,
		Consequence: sentence.New("effect-one-master", "Pushes and pulls depend on the other master."),
	},
	cause.MembersDiffer: {
		Severity:     Warning,
		NotInTree:    true,
		StatusHasFix: true,
		Command:      doctorCommand,
		Consequence:  sentence.New("effect-members-differ", "Headquarters behaves differently when another member takes over."),
	},
	cause.NotifyFails: {
		Severity:     Warning,
		StatusHasFix: true,
		Command:      doctorCommand + " --test-notify",
		Consequence:  sentence.New("effect-notify", "People may miss problems and rollouts."),
	},

	cause.UpgradeFails: {
		Severity:     Warning,
		StatusHasFix: true,
		Consequence:  sentence.New("effect-upgrade", "It does not get the next version of fanout."),
	},

	cause.VerifierFails: {
		StatusHasFix: true,
		Consequence:  sentence.New("effect-verifier", "Images that need its verdict stay at headquarters."),
	},
	cause.VerifierRefuses: {
		Severity:     Decision,
		StatusHasFix: true,
		Consequence:  sentence.New("effect-refused", "The image stays at headquarters."),
	},

	cause.RollbackIncomplete: {Severity: Decision, Consequence: effectBadReleaseStays},
	cause.RollbackKept:       {Severity: Decision, Consequence: effectBadReleaseStays},
	cause.RollbackStillRuns:  {Severity: Decision, Consequence: effectBadReleaseStays},
	cause.RolloutApproval:    {Severity: Decision},
	cause.RolloutCanary:      {Severity: Decision},
	cause.RolloutPaused:      {Severity: Decision},

	// These causes keep the default severity Error, because a site that reports them is degraded. If List can
	// name the refs or the group instead of the site, it sets the severity Decision.
	cause.Conflict:          {Consequence: effectWaitsForDecision},
	cause.DeletionWaits:     {Consequence: effectWaitsForDecision},
	cause.SubscriptionWaits: {Consequence: effectWaitsForDecision},

	cause.AccessOpen:            {Severity: Decision, Consequence: effectUnprotected, Command: "fanoutctl apply -f FILE"},
	cause.RegistryOpen:          {Severity: Decision, Consequence: effectUnprotected},
	cause.SettingsFaulty:        {Severity: Decision},
	cause.ExistingImages:        {Severity: Decision, Command: "fanoutctl publish --existing --dry-run"},
	cause.TagsLost:              {Severity: Decision, StatusHasFix: true, Command: "fanoutctl deletions restore --all"},
	cause.MastersDiffer:         {Severity: Decision, StatusHasFix: true, Command: wholeTreeCommand},
	cause.VisibilityDiffers:     {Severity: Decision, StatusHasFix: true, Command: wholeTreeCommand},
	cause.TooManyPublicProjects: {Severity: Decision, StatusHasFix: true, Command: wholeTreeCommand},
	cause.RobotDiffers:          {Severity: Decision, StatusHasFix: true},
	cause.RobotNotVerified:      {Severity: Advice, StatusHasFix: true},
	cause.PullsMiss:             {Severity: Advice, StatusHasFix: true},
	cause.PrivateOpen:           {Severity: Advice},
	cause.LoginIgnored:          {Severity: Advice},
}

// KindOf returns the Kind of a cause, with defaults for the fields that the cause does not set. A condition
// may have two causes: an exact one, and a more general one that older versions understand. Pass the exact
// one.
func KindOf(cause string) Kind {
	k := kinds[cause]
	k.Severity = cmp.Or(k.Severity, Error)
	if k.Severity == Decision {
		k.Consequence = cmp.Or(k.Consequence, effectWaitsForDecision)
	}
	k.Consequence = cmp.Or(k.Consequence, effectImagesMissing)
	return k
}

// withKindDefaults returns p with the severity and the command of its Kind, unless p has its own.
func (p Problem) withKindDefaults() Problem {
	k := KindOf(p.Cause)
	p.Severity = cmp.Or(p.Severity, k.Severity)
	p.Command = cmp.Or(p.Command, k.Command)
	return p
}
