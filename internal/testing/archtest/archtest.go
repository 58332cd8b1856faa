// Package archtest tests the architecture: which package may import which, what only some packages may use,
// and that pure packages are pure. It consists of tests that ask the go command and parse the sources of this
// module. The rules and their reasons are in the test file. Anyone who has to break a rule changes it there,
// where a reviewer sees it.
package archtest
