// Package revocation declares prefixes for the IDs of revocations. The catalog's list of revocations is mainly
// for certificates. These prefixes mark the entries that are about something else.
package revocation

const (
	// CutoverPrefix begins the ID of an entry which records that fanout has taken over a replication rule of
	// Harbor.
	CutoverPrefix = "replication?"
	// PullAccountPrefix begins the ID of the revocation of a pull account. The account's name follows it.
	PullAccountPrefix = "pull-account/"
)
