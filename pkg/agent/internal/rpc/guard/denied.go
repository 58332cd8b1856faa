package guard

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/access"
)

// permissionDenied converts a refusal of package access into a gRPC status, and returns nil for nil. If the
// refusal has a translatable sentence, the sentence is added to the details of the status.
func permissionDenied(err error) error {
	if err == nil {
		return nil
	}

	st := status.New(codes.PermissionDenied, err.Error())
	if s := denialSentence(err); s != nil {
		if detailed, err := st.WithDetails(s); err == nil {
			return detailed.Err()
		}
	}
	return st.Err()
}

// denialSentence returns the text of a refusal as a sentence with an ID, which the web page can translate. It
// returns nil if the refusal has no such sentence. The sentences are built here because package access must
// stay pure: it may use no clock, goroutines or I/O, not even through another package.
func denialSentence(err error) *sentence.Sentence {
	denial, ok := errors.AsType[*access.Denied](err)
	if !ok {
		return nil
	}

	// Both cases arise while the access table has no bindings, which give roles to people.
	switch {
	case denial.Open:
		return sentence.New("denied-without-roles", "%s is not allowed to %s: until roles apply, people who log in with "+
			"OIDC can only view; an administrator gives roles with 'fanoutctl apply -f FILE'", denial.Person, denial.Action.Verb)
	case denial.OnlyAdmin != "":
		return sentence.New("denied-without-bindings", "%s is not allowed to administer: the access table has grants but "+
			"no bindings, so only %s and users of an agent's own machine may; one of them gives roles with "+
			"'fanoutctl apply -f FILE'", denial.Person, denial.OnlyAdmin)
	}
	return nil
}
