// Package config reads fanoutd's configuration file.
//
// Parse is strict: unknown keys, invalid values and combinations that can't work are errors with the key, the
// line and the fix. All errors are reported at once. Settings that earlier releases accepted, but that can't do
// what their author meant, are faults: Parse lists them in Config.Faults, and Check refuses them.
//
// Parse reads no environment variables and no other files: the caller passes a function for ${NAME}. A Config
// is plain data, and safe for concurrent use as long as it is not modified.
package config
