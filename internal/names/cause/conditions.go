package cause

// These causes name conditions, which are facts that a site reports about itself as a whole. No ref has one of
// them as its cause. So, unlike other new causes, they need not be paired with a wider cause that older
// scripts know.
const (
	NotifyFails          = "notification-fails"
	BackupFails          = "backup-fails"
	NoClients            = "no-clients"
	NotMember            = "not-a-member"
	ConfigurationDiffers = "configuration-differs"
	SecondHeadquarters   = "second-headquarters"
	StandbyNotReady      = "standby-not-ready"
)
