package guard

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/access"
)

// permissionDenied converts a refusal for the caller. If its text has an ID, the sentence is in the details.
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

// denialSentence returns the text of a refusal with its ID, or nil. Package access is pure, so it can't build sentences.
func denialSentence(err error) *sentence.Sentence {
	denial, ok := errors.AsType[*access.Denied](err)
	switch {
	case ok && denial.Open:
		return sentence.New("denied-without-roles", "%s is not allowed to %s: until roles apply, people who log in with "+
			"OIDC can only view; an administrator gives roles with 'fanoutctl apply -f FILE'", denial.Person, denial.Action.Verb)
	case ok && denial.OnlyAdmin != "":
		return sentence.New("denied-without-bindings", "%s is not allowed to administer: the access table has grants but "+
			"no bindings, so only %s and users of an agent's own machine may; one of them gives roles with "+
			"'fanoutctl apply -f FILE'", denial.Person, denial.OnlyAdmin)
	}
	return nil
}
