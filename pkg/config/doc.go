// Package config reads fanoutd's configuration file.
//
// Parse is strict. Unknown keys, invalid values and combinations that can't work are errors. Each error names
// the key, the line and the fix, and all errors are reported at once.
//
// A fault is a setting that older versions accepted, but that can't do what its author meant. Parse accepts
// faults and lists them in Config.Faults. Check refuses them.
//
// Parse reads no environment variables and no other files. The caller passes a function that resolves ${NAME}.
// A Config is plain data, and is safe for concurrent use as long as it is not modified.
package config
