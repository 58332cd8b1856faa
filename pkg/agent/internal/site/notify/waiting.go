package notify

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

// A program can ignore a notification that it gets twice, but a person can't. So a new root does not repeat the
// last hour's messages in a chat. Instead, the agent that queued a message keeps trying to send it, even after
// a restart or when it is no longer the root. It does the same with problems, also for a program.

// waiting is a notice as it is stored.
type waiting struct {
	ID      string    `json:"id"`
	Message string    `json:"message"`
	Since   time.Time `json:"since"`
	Problem bool      `json:"problem,omitempty"`
	Event   *Event    `json:"event,omitempty"` // absent for a chat
}

// isChat reports whether people read the notifications.
func (n *notifier) isChat() bool {
	_, ok := chats[n.to.Format]
	return ok
}

// isRepeated reports whether the next leader sends a notice again.
func (n *notifier) isRepeated(x notice) bool { return !x.problem && !n.isChat() }

// dropRepeated leaves to the next leader what it sends again.
func (n *notifier) dropRepeated() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queue = slices.DeleteFunc(n.queue, n.isRepeated)
}

// keep stores the messages that wait. n.mu must be held.
func (n *notifier) keep() {
	if n.store == nil {
		return
	}
	list := []waiting{}
	for _, x := range n.queue {
		if n.isRepeated(x) {
			continue
		}
		stored := waiting{ID: x.event.ID, Message: x.message, Since: x.since, Problem: x.problem}
		if !n.isChat() {
			stored.Event = &x.event
		}
		list = append(list, stored)
	}
	if err := n.store(list); err != nil {
		n.Logger.Warn("can't store the notifications that wait; a restart would lose them", "address", loggable(n.to), "error", err)
	}
}

// keepWaiting loads the messages that waited when this agent stopped, and stores them from now on.
func (n *notifier) keepWaiting(values Values) error {
	key := fmt.Sprintf("notify/%x", sha256.Sum256([]byte(n.to.Format+" "+n.to.URL+" "+n.to.URLFile)))
	var list []waiting
	if err := values.ReadValue(key, &list); err != nil {
		return err
	}
	for _, x := range list {
		event := cmp.Or(x.Event, &Event{ID: x.ID})
		n.queue = append(n.queue, notice{event: *event, message: x.Message, since: x.Since, problem: x.Problem})
	}
	n.store = func(list []waiting) error { return values.WriteValue(key, list) }
	return nil
}
