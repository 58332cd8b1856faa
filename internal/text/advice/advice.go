// Package advice defines an error that explains to a user what is wrong, and what to do about it.
package advice

// Error is an error whose text is written for users.
type Error struct {
	// What describes what is wrong. It is the text of the error.
	What string
	// Hint explains what to do, in full sentences. It may be empty.
	Hint string
	// Usage is true if the user's request itself is invalid. fanoutctl then exits with its code for wrong usage.
	Usage bool
	// Err is the underlying error. It may be nil.
	Err error
}

func (p *Error) Error() string { return p.What }
func (p *Error) Unwrap() error { return p.Err }
