package cause

// These are causes of problems, the entries in the operator's list of what needs attention. Package problem
// derives them from the facts that the sites report.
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

// NotRecorded is the cause of a gap in the history of problems: the group that records the history was down
// itself.
const NotRecorded = "not-recorded"
