package harbor

import "github.com/fanout-io/fanout/internal/text/phrase"

// AgentConfig is where "fanoutctl harbor setup" looks for the agent's configuration.
const AgentConfig = "/etc/fanout/fanoutd.yaml"

// SetupCommand returns the command with which an administrator of a Harbor gives an agent what it needs there. config is the
// agent's configuration; empty: it is not known. With write, the command also sets what is missing in it.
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
