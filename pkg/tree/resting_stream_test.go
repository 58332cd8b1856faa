package tree

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestRest: heartbeats slow down and shrink, news does not wait, and the child always sees what the parent made.
func TestRest(t *testing.T) {
	timeouts := Timeouts{}.withDefaults()
	sender, receiver := restingSender{timeouts: &timeouts}, restingReceiver{}
	var freezes []*catalogv1.Freeze
	var sent []int
	sizes, due := map[int]int{}, 0
	for second := range 70 {
		made := &treev1.Heartbeat{Time: timestamppb.Now(), Position: &catalogv1.Position{Epoch: "e"}, Head: 7}
		switch second {
		case 0, 50:
			made.Trust = &treev1.Trust{Document: make([]byte, 500), Newest: []byte{byte(second)}}
		case 20:
			freezes = []*catalogv1.Freeze{{Group: "hq"}}
		case 40:
			freezes = nil
		case 66:
			sender.wake()
		}
		made.Freezes = freezes
		sender.noteTick()
		h := sender.shorten(proto.CloneOf(made))
		if h == nil {
			if second >= due {
				t.Fatalf("no heartbeat at second %d, as promised", second)
			}
			continue
		}
		sent, sizes[second] = append(sent, second), proto.Size(h)
		due = second + int(h.GetNext().AsDuration()/time.Second)
		receiver.restore(h)
		if h.Time, h.Next = made.Time, nil; !proto.Equal(h, made) {
			t.Errorf("at second %d the child sees %v, want %v", second, h, made)
		}
	}
	if want := []int{0, 1, 3, 7, 15, 20, 35, 40, 50, 65, 66, 67, 69}; !slices.Equal(sent, want) {
		t.Errorf("heartbeats at the seconds %v, want %v", sent, want)
	}
	if sizes[35] > 10 || sizes[50] > 100 {
		t.Errorf("%d bytes without news, and %d with the same keys", sizes[35], sizes[50])
	}
}
