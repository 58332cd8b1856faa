package transfer

import "time"

// KeepaliveTimeout is how long earlier versions wait for the answer to a ping.
//
// Deprecated: it is too short for a slow link, and no connection uses it.
const KeepaliveTimeout = 5 * time.Second

// NoPlace is the earlier name of SpoolTooSmall.
//
// Deprecated: use SpoolTooSmall.
func NoPlace(err error) bool { return SpoolTooSmall(err) }
