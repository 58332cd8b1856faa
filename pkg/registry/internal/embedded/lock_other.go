//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package embedded

// lockFile takes no lock on this operating system. So only one of the registries that share a folder may be
// configured to collect garbage, and only one may get pushes of referrers.
func lockFile(string) (unlock func(), err error) { return func() {}, nil }

// lockShared takes no lock on this operating system.
func lockShared(string) (unlock func(), err error) { return func() {}, nil }

// tryLockExisting always fails on this operating system.
func tryLockExisting(string) (unlock func(), ok bool) { return nil, false }
