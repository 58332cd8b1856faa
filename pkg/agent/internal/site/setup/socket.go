package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"strconv"

	"github.com/fanout-io/fanout/pkg/config"
)

// ProtectSocket lets only the agent's user and members of fabric.socketGroup open the socket.
func ProtectSocket(f config.Fabric) error {
	gid, err := socketGroup(f)
	if err != nil {
		return err
	}
	if gid < 0 {
		return os.Chmod(f.Socket, 0o600)
	}
	if err := os.Chown(f.Socket, -1, gid); errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("fabric.socketGroup: add the agent's user to the group %s: %w", f.SocketGroup, err)
	} else if err != nil {
		return err
	}
	return os.Chmod(f.Socket, 0o660)
}

// socketGroup returns the number of fabric.socketGroup, or -1 if none is set.
func socketGroup(f config.Fabric) (int, error) {
	if f.SocketGroup == "" {
		return -1, nil
	}
	if gid, err := strconv.ParseUint(f.SocketGroup, 10, 31); err == nil {
		return int(gid), nil
	}
	g, err := user.LookupGroup(f.SocketGroup)
	if err != nil {
		return 0, fmt.Errorf("fabric.socketGroup: this machine has no group %s: create it with groupadd, or name another one", f.SocketGroup)
	}
	return strconv.Atoi(g.Gid)
}
