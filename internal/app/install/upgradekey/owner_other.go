//go:build !unix

package upgradekey

import "io/fs"

// belongsToRoot returns false, because this system has no such user. No agent runs on it.
func belongsToRoot(fs.FileInfo) bool { return false }
