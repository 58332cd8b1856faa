//go:build !linux

package boltfile

func release(uintptr, int64) {}
