package rollout

import (
	"crypto/sha256"
	"fmt"
	"time"
)

// A program can ignore a notification that it gets twice, but a person can't. So a new root does not repeat the
// last hour's messages in a chat. Instead, the agent that queued a message keeps trying to send it, even after
// a restart or when it is no longer the root.

// waiting is a message that waits for a chat, as it is stored.
type waiting struct {
	ID      string    `json:"id"`
	Message string    `json:"message"`
	Since   time.Time `json:"since"`
}

// isChat reports whether people read the notifications.
func (n *notifier) isChat() bool {
	_, ok := chats[n.to.Format]
	return ok
}

// keep stores the messages that wait. n.mu must be held.
func (n *notifier) keep() {
	if n.store == nil {
		return
	}
	list := []waiting{}
	for _, x := range n.queue {
		list = append(list, waiting{x.event.ID, x.message, x.since})
	}
	if err := n.store(list); err != nil {
		n.Logger.Warn("can't store the messages that wait for a chat; a restart would lose them", "address", loggable(n.to), "error", err)
	}
}

// keepWaiting loads the messages that waited when this agent stopped, and stores them from now on.
func (r *Runner) keepWaiting(n *notifier) error {
	key := fmt.Sprintf("notify/%x", sha256.Sum256([]byte(n.to.Format+" "+n.to.URL+" "+n.to.URLFile)))
	var list []waiting
	if err := r.Values.ReadValue(key, &list); err != nil {
		return err
	}
	for _, x := range list {
		n.queue = append(n.queue, notice{event: cloudEvent{ID: x.ID}, message: x.Message, since: x.Since})
	}
	n.store = func(list []waiting) error { return r.Values.WriteValue(key, list) }
	return nil
}
