package setup

import (
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// ConfiguredTree returns the part of the tree's configuration that follows from the file.
func ConfiguredTree(c *config.Config) tree.Config {
	return tree.Config{
		Site:            c.Site,
		Group:           c.Group,
		DataDir:         c.DataDir,
		PeersDir:        peersDir(c),
		RaftListen:      c.Raft.Listen,
		RaftAdvertise:   c.Raft.Advertise,
		Members:         c.Raft.Members,
		Standby:         c.Raft.Standby,
		FabricAdvertise: c.Fabric.Advertise,
		Parents:         c.Fabric.Parents,
		FallbackParents: c.Fabric.FallbackParents,
		RegistryType:    c.Registry.Type,
		Settings:        desired.Settings(c),
	}
}

// peersDir returns where the agent remembers the addresses of other agents. They complete its configuration, and should
// outlast the loss of dataDir. An agent that renews its certificate may write beside it.
func peersDir(c *config.Config) string {
	if c.TLS.Renew {
		return filepath.Dir(c.TLS.Cert)
	}
	return c.DataDir
}

// ConfiguredRegistry returns the part of the registry client's configuration that follows from the file. An
// embedded registry's address is known once it listens.
func ConfiguredRegistry(settings config.Registry) registry.Config {
	clientConfig := registry.Config{
		Type:               settings.Type,
		URL:                settings.URL,
		TokenService:       settings.TokenService,
		Username:           settings.Username,
		CAFile:             settings.CAFile,
		InsecureSkipVerify: settings.InsecureSkipVerify,
	}
	if settings.Type == "embedded" {
		clientConfig.Type = registry.TypeOCI
	}
	if settings.PasswordFile != "" {
		clientConfig.Password = func() (string, error) {
			b, err := files.ReadFile(settings.PasswordFile)
			return textfile.Value(b), err
		}
	}
	if settings.PasswordFile != "" && settings.Type == registry.TypeHarbor { // "fanoutctl harbor setup" touches the file
		clientConfig.PasswordWritten = func() time.Time {
			info, err := os.Stat(settings.PasswordFile)
			if err != nil {
				return time.Time{}
			}
			return info.ModTime()
		}
	}
	return clientConfig
}
