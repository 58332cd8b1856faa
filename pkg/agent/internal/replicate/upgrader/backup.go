package upgrader

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// backupFile is the file in dataDir to which a member of headquarters saves itself before it switches.
const backupFile = "before-upgrade.tar"

// backUpHeadquarters writes what "fanoutctl backup" would. It does nothing at a standby, or below headquarters.
func (u *Upgrader) backUpHeadquarters() error {
	if !u.Config.Headquarters() || u.Config.Raft.Standby {
		return nil
	}

	contents, err := backup.List(u.Machine.ConfigFile, u.Machine.LookupEnv)
	if err != nil {
		return err
	}
	path := filepath.Join(u.Config.DataDir, backupFile)

	// An archive needs the size of the catalog first. The fixed names let the next attempt replace what a crash leaves.
	catalogFile, err := createSecret(path + ".catalog")
	if err != nil {
		return err
	}
	defer os.Remove(catalogFile.Name())
	defer catalogFile.Close()
	if err := u.saveCatalog(catalogFile); err != nil {
		return err
	}

	archive, err := createSecret(path + ".part")
	if err != nil {
		return err
	}
	defer os.Remove(archive.Name())
	if err := errors.Join(contents.Write(archive, catalogFile), archive.Sync(), archive.Close()); err != nil {
		return err
	}
	if err := os.Rename(archive.Name(), path); err != nil {
		return err
	}
	return atomicfile.SyncDir(u.Config.DataDir)
}

// saveCatalog writes the catalog to a file, and returns to the start of that.
func (u *Upgrader) saveCatalog(file *os.File) error {
	snap, err := u.Node.CatalogToSave()
	if err != nil {
		return err
	}

	buffered := bufio.NewWriter(file)
	if _, err := snap.Portable().WriteTo(buffered); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	_, err = file.Seek(0, io.SeekStart)
	return err
}

func createSecret(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
}
