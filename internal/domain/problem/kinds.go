package problem

import (
	"cmp"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Kind is what all problems of one cause have in common.
type Kind struct {
	// Severity is Error by default. Something that runs out has the severity of what is left.
	Severity Severity
	// Command is the one to run next, unless that depends on the subject.
	Command string
	// StatusHasFix means that the command is not enough, so status prints the fix, too.
	StatusHasFix bool
	// NotInTree means that the problem does not concern delivery.
	NotInTree bool
	// Consequence says in a chat why the problem matters.
	Consequence *sentence.Sentence
}

const doctor, wholeTree = "fanoutctl doctor", "fanoutctl tree -o yaml"

var (
	getsNothing      = sentence.New("effect-no-images", "It gets no new images.")
	lacksImages      = sentence.New("effect-some-images", "Some images may be missing or out of date there.")
	willFail         = sentence.New("effect-later", "Deliveries or pulls stop when it runs out.")
	waitsForPerson   = sentence.New("effect-waits", "This stays as it is until somebody decides.")
	publishesNothing = sentence.New("effect-not-published", "Headquarters publishes nothing.")
	keepsBadRelease  = sentence.New("effect-bad-release", "Users there may still get the bad release.")
	risksData        = sentence.New("effect-recovery", "If headquarters is lost, recent changes may be lost with it.")
	isUnprotected    = sentence.New("effect-open", "People without a right to do so can change images.")
)

// kinds has the causes that differ from a plain error of a delivery.
var kinds = map[string]Kind{
	cause.Unreachable: {Consequence: getsNothing},
	cause.Revoked:     {Consequence: getsNothing},
	cause.Ended:       {Consequence: getsNothing},
	cause.NoParent:    {Consequence: getsNothing},
	cause.Foreign:     {Consequence: getsNothing},
	cause.NotMember:   {Consequence: getsNothing},
	cause.NoLeader:    {Consequence: getsNothing, Command: doctor},
	cause.Clock:       {Consequence: sentence.New("effect-clock", "Nothing expires there, so its disk may fill up.")},

	cause.AccountExpires:             {Consequence: willFail, StatusHasFix: true},
	cause.AuthorityExpires:           {Consequence: willFail, StatusHasFix: true},
	cause.CertificateExpires:         {Consequence: willFail, StatusHasFix: true},
	cause.RegistryCertificateExpires: {Consequence: willFail, StatusHasFix: true},
	cause.SigningKeyExpires:          {Consequence: willFail, StatusHasFix: true},
	cause.HTTPCertificateExpires: {
		StatusHasFix: true,
		Consequence:  sentence.New("effect-http", "Browsers and webhooks refuse an expired certificate."),
	},
	cause.DiskLow:         {Consequence: willFail},
	cause.RegistryDiskLow: {Consequence: willFail},

	cause.DataLost:           {Consequence: publishesNothing, StatusHasFix: true},
	cause.RestoreUnfinished:  {Consequence: publishesNothing, StatusHasFix: true},
	cause.Replaced:           {Consequence: publishesNothing, StatusHasFix: true},
	cause.NewerThanBackup:    {StatusHasFix: true},
	cause.StandbyNotReady:    {Consequence: risksData, StatusHasFix: true},
	cause.OnlyRegistryLacks:  {StatusHasFix: true},
	cause.ContentNowhere:     {StatusHasFix: true},
	cause.SecondHeadquarters: {Severity: Decision, StatusHasFix: true},
	cause.PolicyLost:         {Severity: Decision, StatusHasFix: true},
	cause.FoundEmpty:         {Severity: Advice, StatusHasFix: true},
	cause.BackupFails:        {Severity: Warning, StatusHasFix: true, Consequence: risksData},
	cause.BackupMissing:      {Severity: Advice, NotInTree: true, Command: "fanoutctl backup FILE"},
	cause.RootKeyOnline:      {Severity: Advice, NotInTree: true, StatusHasFix: true, Command: doctor},

	cause.NoClients: {Severity: Warning, Consequence: sentence.New("effect-one-master", "Pushes and pulls depend on the other master.")},
	cause.MembersDiffer: {
		Severity:     Warning,
		NotInTree:    true,
		StatusHasFix: true,
		Command:      doctor,
		Consequence:  sentence.New("effect-members-differ", "Headquarters behaves differently when another member takes over."),
	},
	cause.NotifyFails: {
		Severity:     Warning,
		StatusHasFix: true,
		Command:      doctor + " --test-notify",
		Consequence:  sentence.New("effect-notify", "People may miss problems and rollouts."),
	},

	cause.RollbackIncomplete: {Severity: Decision, Consequence: keepsBadRelease},
	cause.RollbackKept:       {Severity: Decision, Consequence: keepsBadRelease},
	cause.RollbackStillRuns:  {Severity: Decision, Consequence: keepsBadRelease},
	cause.RolloutApproval:    {Severity: Decision},
	cause.RolloutCanary:      {Severity: Decision},
	cause.RolloutPaused:      {Severity: Decision},

	// These make their site degraded. A list that knows the refs or the group shows them as decisions.
	cause.Conflict:     {Consequence: waitsForPerson},
	cause.Deletion:     {Consequence: waitsForPerson},
	cause.Subscription: {Consequence: waitsForPerson},

	cause.AccessOpen:            {Severity: Decision, Consequence: isUnprotected, Command: "fanoutctl apply -f FILE"},
	cause.RegistryOpen:          {Severity: Decision, Consequence: isUnprotected},
	cause.SettingsFaulty:        {Severity: Decision},
	cause.ExistingImages:        {Severity: Decision, Command: "fanoutctl publish --existing --dry-run"},
	cause.TagsLost:              {Severity: Decision, StatusHasFix: true, Command: "fanoutctl deletions restore --all"},
	cause.MastersDiffer:         {Severity: Decision, StatusHasFix: true, Command: wholeTree},
	cause.VisibilityDiffers:     {Severity: Decision, StatusHasFix: true, Command: wholeTree},
	cause.TooManyPublicProjects: {Severity: Decision, StatusHasFix: true, Command: wholeTree},
	cause.RobotDiffers:          {Severity: Decision, StatusHasFix: true},
	cause.RobotNotVerified:      {Severity: Advice, StatusHasFix: true},
	cause.PullsMiss:             {Severity: Advice, StatusHasFix: true},
	cause.PrivateOpen:           {Severity: Advice},
	cause.LoginIgnored:          {Severity: Advice},
}

// KindOf returns the kind of an exact cause.
func KindOf(cause string) Kind {
	k := kinds[cause]
	k.Severity = cmp.Or(k.Severity, Error)
	if k.Severity == Decision {
		k.Consequence = cmp.Or(k.Consequence, waitsForPerson)
	}
	k.Consequence = cmp.Or(k.Consequence, lacksImages)
	return k
}

// withKind completes a problem with what its cause implies.
func (p Problem) withKind() Problem {
	k := KindOf(p.Cause)
	p.Severity = cmp.Or(p.Severity, k.Severity)
	p.Command = cmp.Or(p.Command, k.Command)
	return p
}
