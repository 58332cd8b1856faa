// Package files reads the files that people hand to the programs. The packages below it write and decode files.
package files
