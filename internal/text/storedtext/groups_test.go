package storedtext

import (
	"testing"

	"google.golang.org/protobuf/proto"
)

// TestWithoutGroups: before feature level 12, the catalog must store exactly what older members store.
func TestWithoutGroups(t *testing.T) {
	failure := Colon(Value("hq/hn"), Quote("crash"))
	marked := New("join", "%s; %s", About("hq/hn", failure), Group("hq/hn"))
	want := New("join", "%s; %s", failure, "hq/hn")
	if got := WithoutGroups(marked); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
