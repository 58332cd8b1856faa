package clusters

import (
	"bytes"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// TestReadAnswer: a province can't answer for its city, repeat an answer, or change the question.
func TestReadAnswer(t *testing.T) {
	request := func(nonce, digest string) *adminv1.RunningRequest {
		return &adminv1.RunningRequest{Group: "hq/gd/sz", Nonce: []byte(nonce), Subjects: []*adminv1.RunningSubject{{Digest: digest}}}
	}
	city := identity.ID{Group: "hq/gd/sz", Site: "sz-a"}
	for _, tt := range []struct {
		name     string
		answered *adminv1.RunningRequest
		signer   identity.ID
		valid    bool
	}{
		{"the city", request("now", "new"), city, true},
		{"the province", request("now", "new"), identity.ID{Group: "hq/gd", Site: "gd-a"}, false},
		{"a user", request("now", "new"), identity.ID{Group: "hq/gd/sz", User: "ci"}, false},
		{"an earlier answer", request("before", "new"), city, false},
		{"another image", request("now", "old"), city, false},
	} {
		answer, err := proto.Marshal(&adminv1.RunningAnswer{Results: []*adminv1.RunningResult{{Subject: tt.answered.Subjects[0]}}})
		if err != nil {
			t.Fatal(err)
		}
		resp := &adminv1.RunningResponse{Answer: answer}
		resp.Signature = signedMessage(tt.answered, resp)
		_, err = readAnswer(request("now", "new"), resp, func(message, signature []byte, _ [][]byte) (identity.ID, error) {
			if !bytes.Equal(message, signature) {
				return identity.ID{}, errors.New("another message was signed")
			}
			return tt.signer, nil
		})
		if (err == nil) != tt.valid {
			t.Errorf("%s: got %v", tt.name, err)
		}
	}
}
