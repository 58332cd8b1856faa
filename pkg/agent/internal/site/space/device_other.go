//go:build !unix

package space

func sameDevice(_, _ string) bool { return true }
