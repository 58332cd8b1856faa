package cause

// Package problem finds these causes in the facts.
const (
	AccessOpen                 = "access-open"
	AccountExpires             = "account-expires"
	AuthorityExpires           = "authority-expires"
	BackupMissing              = "backup-missing"
	CertificateExpires         = "certificate-expires"
	Conflict                   = "conflict"
	DiskLow                    = "disk-low"
	ExistingImages             = "existing-images"
	HTTPCertificateExpires     = "http-certificate-expires"
	PrivateOpen                = "private-open"
	RegistryCertificateExpires = "registry-certificate-expires"
	RegistryDiskLow            = "registry-disk-low"
	RegistryOpen               = "registry-open"
	RollbackIncomplete         = "rollback-incomplete"
	RollbackKept               = "rollback-kept"
	RollbackStillRuns          = "rollback-still-runs"
	RolloutApproval            = "rollout-approval"
	RolloutCanary              = "rollout-canary"
	RolloutPaused              = "rollout-paused"
	RootKeyOnline              = "root-key-online"
	SettingsFaulty             = "settings-faulty"
	SigningKeyExpires          = "signing-key-expires"
	TagsLost                   = "tags-lost"
	PullsMiss                  = "pulls-miss"
	RobotDiffers               = "robot-differs"
	RobotNotVerified           = "robot-not-verified"
	LoginIgnored               = "login-ignored"
	TooManyPublicProjects      = "too-many-public-projects"
	MembersDiffer              = "members-differ"
	MastersDiffer              = "masters-differ"
	VisibilityDiffers          = "visibility-differs"
)

// NotRecorded is the cause of an episode in which the recording group itself was down.
const NotRecorded = "not-recorded"
