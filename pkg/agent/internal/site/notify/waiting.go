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

// storedNotice is a notice as it is stored.
type storedNotice struct {
	ID      string    `json:"id"`
	Message string    `json:"message"`
	Since   time.Time `json:"since"`
	Problem bool      `json:"problem,omitempty"`
	Event   *Event    `json:"event,omitempty"` // absent for a chat
}

// isChat reports whether people read the notifications.
func (n *notifier) isChat() bool {
	_, ok := chats[n.target.Format]
	return ok
}

// isResent reports whether the next leader sends a notice again.
func (n *notifier) isResent(x notice) bool { return !x.isProblem && !n.isChat() }

// dropResent leaves to the next leader what it sends again.
func (n *notifier) dropResent() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queue = slices.DeleteFunc(n.queue, n.isResent)
}

// storeQueue stores the messages that wait. n.mu must be held.
func (n *notifier) storeQueue() {
	if n.writeStored == nil {
		return
	}
	list := []storedNotice{}
	for _, item := range n.queue {
		if n.isResent(item) {
			continue
		}
		stored := storedNotice{ID: item.event.ID, Message: item.message, Since: item.queuedAt, Problem: item.isProblem}
		if !n.isChat() {
			stored.Event = &item.event
		}
		list = append(list, stored)
	}
	if err := n.writeStored(list); err != nil {
		n.Logger.Warn("can't store the notifications that wait; a restart would lose them", "address", loggableAddress(n.target), "error", err)
	}
}

// loadQueue loads the messages that waited when this agent stopped, and stores them from now on.
func (n *notifier) loadQueue(values Values) error {
	key := fmt.Sprintf("notify/%x", sha256.Sum256([]byte(n.target.Format+" "+n.target.URL+" "+n.target.URLFile)))
	var list []storedNotice
	if err := values.ReadValue(key, &list); err != nil {
		return err
	}
	for _, stored := range list {
		event := cmp.Or(stored.Event, &Event{ID: stored.ID})
		n.queue = append(n.queue, notice{event: *event, message: stored.Message, queuedAt: stored.Since, isProblem: stored.Problem})
	}
	n.writeStored = func(list []storedNotice) error { return values.WriteValue(key, list) }
	return nil
}
