package cause

// These causes name conditions, which are facts that a site reports about itself as a whole.
//
// A new cause of a ref is reported together with a more general cause that older scripts know. No ref has one
// of the causes below, so they need no such general cause.
const (
	NotifyFails          = "notification-fails"
	BackupFails          = "backup-fails"
	UpgradeFails         = "upgrade-fails"
	NoClients            = "no-clients"
	NotMember            = "not-a-member"
	ConfigurationDiffers = "configuration-differs"
	SecondHeadquarters   = "second-headquarters"
	StandbyNotReady      = "standby-not-ready"
)
