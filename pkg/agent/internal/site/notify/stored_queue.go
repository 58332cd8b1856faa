package notify

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

// A program can ignore a notification that it gets twice, but a person can't. So a new leader sends the last
// hour's steps again only to web services, and not to chats. Instead, the agent that has queued a chat message
// keeps trying to send it, even after a restart or when it is no longer the leader. For that, it stores the
// message. It does the same with problems, for both kinds of target.

// storedNotice is the stored form of a notice.
type storedNotice struct {
	ID      string    `json:"id"`
	Message string    `json:"message"`
	Since   time.Time `json:"since"`
	Problem bool      `json:"problem,omitempty"`
	// URL is the link of a chat message.
	URL string `json:"url,omitempty"`
	// Event is nil if the target is a chat.
	Event *Event `json:"event,omitempty"`
}

// isChat reports whether the target is a chat, and not a web service.
func (n *notifier) isChat() bool {
	_, ok := chats[n.target.Format]
	return ok
}

// isResentByNextLeader reports whether the next leader would send a notice again, so that this agent need not
// store it. That is true only for a step of a rollout that goes to a web service.
func (n *notifier) isResentByNextLeader(x notice) bool { return !x.isProblem && !n.isChat() }

// dropStepsForNextLeader removes from the queue the notices that the next leader will send again.
func (n *notifier) dropStepsForNextLeader() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queue = slices.DeleteFunc(n.queue, n.isResentByNextLeader)
}

// storeQueue stores the queued notices that the next leader would not send again. n.mu must be held.
func (n *notifier) storeQueue() {
	if n.writeStored == nil {
		return // loadQueue has not run
	}

	list := []storedNotice{}
	for _, item := range n.queue {
		if n.isResentByNextLeader(item) {
			continue
		}
		stored := storedNotice{ID: item.event.ID, Message: item.message, Since: item.queuedAt, Problem: item.isProblem}
		if n.isChat() {
			stored.URL = item.event.URL
		} else {
			stored.Event = &item.event
		}
		list = append(list, stored)
	}

	if err := n.writeStored(list); err != nil {
		n.Logger.Warn("can't store the notifications that wait; a restart would lose them",
			"address", loggableAddress(n.target), "error", err)
	}
}

// loadQueue loads the notices that were queued when this agent stopped, and makes the notifier store its queue
// in values from now on.
func (n *notifier) loadQueue(values Values) error {
	// The key identifies the target. It has only a hash of the address, which may contain a secret.
	key := fmt.Sprintf("notify/%x", sha256.Sum256([]byte(n.target.Format+" "+n.target.URL+" "+n.target.URLFile)))
	var list []storedNotice
	if err := values.ReadValue(key, &list); err != nil {
		return err
	}

	for _, stored := range list {
		event := Event{ID: stored.ID, URL: stored.URL} // a chat needs no other field
		if stored.Event != nil {
			event = *stored.Event
		}
		n.queue = append(n.queue, notice{
			event:     event,
			message:   stored.Message,
			queuedAt:  stored.Since,
			isProblem: stored.Problem,
		})
	}

	n.writeStored = func(list []storedNotice) error { return values.WriteValue(key, list) }
	return nil
}
