// Package files reads the files that users give to the programs, such as certificates and secrets. Its
// subpackages write and decode files.
package files
