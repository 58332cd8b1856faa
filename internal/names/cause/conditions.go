package cause

// These are conditions of a site as a whole. No ref has one of them as its cause, so they need no wider cause for older scripts.
const (
	NotifyFails          = "notification-fails"
	BackupFails          = "backup-fails"
	NoClients            = "no-clients"
	NotMember            = "not-a-member"
	ConfigurationDiffers = "configuration-differs"
	SecondHeadquarters   = "second-headquarters"
	StandbyNotReady      = "standby-not-ready"
)
