// Package reasons has the words about workloads and gates that both the agent and its readers need.
package reasons

// GateResult is how the detail of a gate begins if its last attempt got a value. The catalog stores no other sign of
// that: the time of a gate also changes when it times out or is resumed.
func GateResult(value string) string { return "result " + value }
