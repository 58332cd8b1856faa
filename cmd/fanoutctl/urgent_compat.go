package main

import "strings"

// isUrgentMessage reports whether the message in a PublishResponse states that the image is urgent. Agents of
// version 0.3.0 report this only in the message, and don't set the field Urgent.
func isUrgentMessage(message string) bool { return strings.Contains(message, "it is urgent until ") }
