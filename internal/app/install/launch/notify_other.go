//go:build !linux

package launch

import (
	"errors"
	"syscall"
)

// Builds have programs only for Linux, so other systems never watch one.

type notificationSocket struct{}

func listenForNotifications() (*notificationSocket, error) { return nil, errors.ErrUnsupported }

func (*notificationSocket) address() string           { return "" }
func (*notificationSocket) close()                    {}
func (*notificationSocket) receive(int) <-chan string { return nil }

func diesWithParent() *syscall.SysProcAttr { return nil }
