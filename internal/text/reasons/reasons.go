// Package reasons has texts about workloads and gates that the agent writes, and that the code which displays
// them must recognize.
package reasons

// GateResult returns the prefix of a gate's detail after an attempt that has returned a value.
//
// Readers of the catalog recognize such an attempt only by this prefix. The gate's timestamp is no help,
// because it also changes when the gate times out or is resumed.
func GateResult(value string) string { return "result " + value }
