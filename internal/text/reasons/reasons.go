// Package reasons gives IDs to the reasons of rollouts.
//
// The catalog stores only the English of a reason, and members of all versions must store the same bytes. So a reader
// builds the sentence again from facts, and uses it if the stored text has it. To add a reason, write a function for
// it, and call that in Possible. Keep its English once it is released, or stored reasons lose their translation.
package reasons

import "github.com/fanout-io/fanout/internal/text/sentence"

// RegistryDown is why a master counts as offline although its agent runs.
func RegistryDown(site string) *sentence.Sentence {
	return sentence.New("registry-down", "the registry of %s is down or read-only", site)
}

// GateResult is how the detail of a gate begins if its last attempt got a value. The catalog stores no other sign of
// that: the time of a gate also changes when it times out or is resumed.
func GateResult(value string) string { return "result " + value }

// Possible returns the reasons that a rollout may have stored, for sentence.Stored. masters are the sites of headquarters.
func Possible(masters []string) (all []*sentence.Sentence) {
	for _, site := range masters {
		all = append(all, RegistryDown(site))
	}
	return append(all, silences()...)
}
