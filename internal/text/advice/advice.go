// Package advice defines an error that explains to a user what is wrong, and what to do about it.
package advice

// Problem is an error whose text is written for users.
type Problem struct {
	// What describes what is wrong. It is the text of the error.
	What string
	// Hint explains what to do, in full sentences. It may be empty.
	Hint string
	// Usage is true if the user's request itself is invalid. fanoutctl then exits with its code for wrong usage.
	Usage bool
	// Err is the underlying error. It may be nil.
	Err error
}

func (p *Problem) Error() string { return p.What }
func (p *Problem) Unwrap() error { return p.Err }
