package states

// These are the results of a verdict, which says what the verifiers of a policy have decided about an image.
const (
	// VerdictAdmitted means that all required verifiers have admitted the image.
	VerdictAdmitted = "admitted"
	// VerdictOverridden means that an admin has admitted the image in place of the verifiers.
	VerdictOverridden = "overridden"
	// VerdictMissing means that a required verifier has not admitted the image.
	VerdictMissing = "missing"
	// VerdictNotRequired means that the policy requires no verifier.
	VerdictNotRequired = "not-required"
)

// These are the states of an image that was pushed to a repository with staged delivery.
const (
	// StagingStaged means that the image waits for a promotion.
	StagingStaged = "staged"
	// StagingPromoted means that the image was promoted as another tag.
	StagingPromoted = "promoted"
	// StagingRolledBack means that the rollout of the image was rolled back, or that a gate has refused it.
	StagingRolledBack = "rolled-back"
)
