// Package revocation has the prefixes of the IDs of those revocations that are not about a certificate.
package revocation

const (
	// CutoverPrefix marks the takeover of a replication rule of Harbor.
	CutoverPrefix = "replication?"
	// PullAccountPrefix precedes the name of a pull account.
	PullAccountPrefix = "pull-account/"
)
