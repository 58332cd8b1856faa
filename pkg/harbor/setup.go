package harbor

import "github.com/fanout-io/fanout/internal/text/phrase"

// AgentConfig is the default path at which "fanoutctl harbor setup" looks for the agent's configuration.
const AgentConfig = "/etc/fanout/fanoutd.yaml"

// SetupCommand returns the command line with which an administrator of a Harbor gives an agent what it needs
// there. config is the path of the agent's configuration file, or "" if the path is not known. If write is
// true, the command also adds the missing values to that file.
func SetupCommand(url, config string, write bool) string {
	command := "fanoutctl harbor setup --url " + url
	if config != "" && config != AgentConfig {
		command += " --config " + phrase.ShellQuote(config)
	}
	if write {
		command += " --write"
	}
	return command
}
