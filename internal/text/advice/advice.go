// Package advice defines an error that explains to a user what is wrong, and what to do about it.
package advice

// Problem is an error whose text is written for users.
type Problem struct {
	What  string
	Hint  string // full sentences; may be empty
	Usage bool   // the user has asked for something that is not valid
	Err   error
}

func (p *Problem) Error() string { return p.What }
func (p *Problem) Unwrap() error { return p.Err }
