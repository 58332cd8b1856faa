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

// ProtectSocket sets the group and the mode of the agent's Unix socket, so that only the agent's user and the
// members of fabric.socketGroup can open it.
func ProtectSocket(f config.Fabric) error {
	gid, err := socketGroup(f)
	if err != nil {
		return err
	}
	if gid < 0 {
		return os.Chmod(f.Socket, 0o600)
	}

	err = os.Chown(f.Socket, -1, gid)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("fabric.socketGroup: add the agent's user to the group %s: %w", f.SocketGroup, err)
	}
	if err != nil {
		return err
	}
	return os.Chmod(f.Socket, 0o660)
}

// socketGroup returns the group ID for fabric.socketGroup, which is a name or a number. It returns -1 if the
// key is not set.
func socketGroup(f config.Fabric) (int, error) {
	if f.SocketGroup == "" {
		return -1, nil
	}
	if gid, err := strconv.ParseUint(f.SocketGroup, 10, 31); err == nil {
		return int(gid), nil
	}

	g, err := user.LookupGroup(f.SocketGroup)
	if err != nil {
		return 0, fmt.Errorf(
			"fabric.socketGroup: this machine has no group %s: create it with groupadd, or name another one", f.SocketGroup)
	}
	return strconv.Atoi(g.Gid)
}
