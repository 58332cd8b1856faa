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

// ConfiguredTree returns a tree.Config with the fields that follow from the configuration file.
func ConfiguredTree(c *config.Config) tree.Config {
	var verifiers []string
	for _, entry := range c.Verifiers {
		verifiers = append(verifiers, entry.Name)
	}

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
		Verifiers:       verifiers,
	}
}

// peersDir returns the directory for the addresses that the agent has learned of other agents. These addresses
// should survive the loss of dataDir, so the certificate's directory is preferred. But the agent may write
// there only if it renews the certificate.
func peersDir(c *config.Config) string {
	if c.TLS.Renew {
		return filepath.Dir(c.TLS.Cert)
	}
	return c.DataDir
}

// ConfiguredRegistry returns a registry.Config with the fields that follow from the configuration file. The
// caller must set the URL of an embedded registry, which is known only when that registry listens.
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
	// "fanoutctl harbor setup" updates the modification time of the password file.
	if settings.PasswordFile != "" && settings.Type == registry.TypeHarbor {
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
