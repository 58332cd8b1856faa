// Package reasons has texts about workloads and gates that the agent writes, and that the code which displays
// them must recognize.
package reasons

// GateResult returns the text with which the detail of a gate begins if its last attempt has returned a value.
// This prefix is the only sign of that in the catalog, because the timestamp of a gate also changes when the
// gate times out or is resumed.
func GateResult(value string) string { return "result " + value }
